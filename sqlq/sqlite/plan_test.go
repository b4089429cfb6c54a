package sqlite

import (
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	driver "modernc.org/sqlite"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// Open warns about a missing claim index and gives its CREATE statement. Running the statement
// removes the warning.
func TestOpen_WarnsAboutMissingClaimIndex(t *testing.T) {
	services.Extended(t)
	for _, p := range plans() {
		t.Run(p.Name, func(t *testing.T) {
			db := openFile(t, Options{})
			q := p.Create(t, &db.db)
			require.Empty(t, sqltest.OpenWarnings(t, q, p.Options()), "the recommended indexes must be sufficient")
			rows, err := db.SQL().Query("SELECT name FROM sqlite_schema WHERE type = 'index' AND sql IS NOT NULL AND tbl_name = ?", p.Table.Name)
			require.NoError(t, err)
			var names []string
			for rows.Next() {
				var name string
				require.NoError(t, rows.Scan(&name))
				names = append(names, name)
			}
			require.NoError(t, rows.Close())
			for _, name := range names {
				sqltest.Exec(t, &db.db, "DROP INDEX "+quote(name))
			}
			warnings := sqltest.OpenWarnings(t, q, p.Options())
			if p.Name == "bare" || p.Name == "advisory-bare" {
				require.Empty(t, warnings, "claims use the primary key")
				return
			}
			require.NotEmpty(t, warnings)
			for _, s := range warnings {
				_, create, ok := strings.Cut(s, "; run: ")
				require.True(t, ok, s)
				sqltest.Exec(t, &db.db, create)
			}
			assert.Empty(t, sqltest.OpenWarnings(t, q, p.Options()))
		})
	}
}

// Open warns about a claim index that includes processed rows, because claims would scan them all.
func TestOpen_WarnsAboutIndexWithProcessedRows(t *testing.T) {
	services.Extended(t)
	db := openFile(t, Options{})
	table := leased(time.Minute)
	table.ProcessedAt = "processed_at"
	q := newQueue(t, db, table)
	sqltest.Exec(t, &db.db, "DROP INDEX jobs_claim")
	sqltest.Exec(t, &db.db, "CREATE INDEX jobs_claim ON jobs (queue, retry_after, id)")
	assert.Len(t, sqltest.OpenWarnings(t, q, settle.Options{}), 1)
	sqltest.Exec(t, &db.db, "CREATE INDEX jobs_other ON jobs (queue, processed_at, retry_after, id)")
	sqltest.Exec(t, &db.db, "DROP INDEX jobs_claim")
	assert.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{}), "an index with processed_at before the sort columns is sufficient")
}

// A claim's limit is the number of free workers. It must not be compiled into the query program, or
// SQLite would recompile the statement whenever the limit changes.
func TestAClaimIsOneProgramForAllLimits(t *testing.T) {
	services.Extended(t)
	for _, p := range plans() {
		t.Run(p.Name, func(t *testing.T) {
			db := openFile(t, Options{})
			text, err := p.Create(t, &db.db).SQL(t.Context(), p.Options())
			require.NoError(t, err)
			program := func(name string, limit int) (all []string) {
				query, values := sqltest.Statement(t, text, name, map[string]any{"limit": limit, "scan": 4 * limit})
				rows, err := db.SQL().QueryContext(t.Context(), "EXPLAIN "+query, values...)
				require.NoError(t, err)
				defer rows.Close()
				for rows.Next() {
					var opcode, operand string
					var other any
					require.NoError(t, rows.Scan(&other, &opcode, &operand, &other, &other, &other, &other, &other))
					all = append(all, opcode+" "+operand)
				}
				require.NoError(t, rows.Err())
				return all
			}
			for _, name := range []string{"claim", "claim again", "candidates"} {
				if strings.Contains(text, "-- "+name+" :") {
					assert.Equal(t, program(name, 3), program(name, 8), name)
				}
			}
		})
	}
}

// pages returns how many database pages run reads on conn.
func pages(t testing.TB, conn *sql.Conn, run func()) int {
	t.Helper()
	count := func() (n int) {
		require.NoError(t, conn.Raw(func(c any) error {
			for _, op := range []driver.DBStatusOp{driver.DBStatusCacheHit, driver.DBStatusCacheMiss} {
				v, _, err := c.(driver.DBStatus).Status(op, false)
				if err != nil {
					return err
				}
				n += v
			}
			return nil
		}))
		return n
	}
	before := count()
	run()
	return count() - before
}

// Claims and polls read about as many pages with 1,000 waiting rows as with 100,000, whatever else
// is in the table.
func TestClaim_CostIsIndependentOfBacklog(t *testing.T) {
	services.Extended(t)
	now := time.Now().UnixMicro()
	few := 1_000
	many := 100_000
	if raceEnabled {
		few = 100
		many = 5_000
	}
	for _, p := range plans() {
		t.Run(p.Name, func(t *testing.T) {
			var cost [2]map[string]int
			for i, rows := range []int{few, many} {
				db := openFile(t, Options{})
				q := p.Create(t, &db.db)
				fill(t, db, p, rows, now)
				text, err := q.SQL(t.Context(), p.Options())
				require.NoError(t, err)
				conn, err := db.SQL().Conn(t.Context())
				require.NoError(t, err)
				cost[i] = make(map[string]int)
				args := map[string]any{"now": now, "lease": int64(1e6), "group": "main", "limit": 8, "scan": 96, "held": "[]"}
				for _, name := range []string{"due", "claim", "claim again", "candidates"} {
					if !strings.Contains(text, "-- "+name+" :") {
						continue
					}
					query, values := sqltest.Statement(t, text, name, args)
					cost[i][name] = pages(t, conn, func() {
						rows, err := conn.QueryContext(t.Context(), query, values...)
						require.NoError(t, err)
						n := 0
						for rows.Next() {
							n++
						}
						require.NoError(t, rows.Err())
						require.NoError(t, rows.Close())
						require.NotZero(t, n, name)
					})
				}
				require.NoError(t, conn.Close())
			}
			t.Logf("pages read with %d rows: %v; with %d: %v", few, cost[0], many, cost[1])
			for name, was := range cost[0] {
				// A B-tree with 100 times as many rows is one or two levels deeper.
				assert.LessOrEqual(t, float64(cost[1][name]), 1.5*float64(was)+12, name)
			}
		})
	}
}

// fill inserts the given number of due rows. Where the table supports them, it adds as many delayed
// rows of a higher priority, and as many processed rows.
func fill(t testing.TB, db *DB, p sqltest.Golden, rows int, now int64) {
	t.Helper()
	table := p.Table
	insert := func(due, processed int64, priority, from int) {
		columns := []string{quote(table.Payload)}
		values := []string{"'{}'"}
		add := func(name, value string) {
			if name != "" {
				columns = append(columns, quote(name))
				values = append(values, value)
			}
		}
		if p.DDL != "" {
			add(table.ID, "printf('%09d', i + :from)")
		}
		add(table.Group, "'main'")
		add(table.RetryAfter, ":due + i")
		if processed != 0 {
			add(table.ProcessedAt, ":processed")
		}
		add(table.Priority, ":priority")
		add(table.Key, "'k' || (i % 50)")
		sqltest.Exec(t, &db.db, "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < :rows) INSERT INTO "+quote(table.Name)+
			" ("+strings.Join(columns, ", ")+") SELECT "+strings.Join(values, ", ")+" FROM n",
			sql.Named("from", from), sql.Named("due", due), sql.Named("processed", processed), sql.Named("priority", priority), sql.Named("rows", rows))
	}
	long := int64(time.Hour / time.Microsecond)
	if table.ProcessedAt != "" {
		insert(now-3*long, now, 7, 0)
	}
	if table.RetryAfter != "" {
		insert(now+long, 0, 9, rows)
	}
	insert(now-2*long, 0, 5, 2*rows)
}

// Deleted rows leave nothing behind that a claim has to scan.
func TestClaimsReadNoMoreAfterManyRowsCameAndWent(t *testing.T) {
	services.Extended(t)
	db := openFile(t, Options{})
	p := plans()[0]
	q := p.Create(t, &db.db)
	now := time.Now().UnixMicro()
	text, err := q.SQL(t.Context(), p.Options())
	require.NoError(t, err)
	query, values := sqltest.Statement(t, text, "claim", map[string]any{"now": now, "lease": int64(1e6), "group": "main", "limit": 8})
	conn, err := db.SQL().Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	claim := func() int {
		return pages(t, conn, func() {
			rows, err := conn.QueryContext(t.Context(), query, values...)
			require.NoError(t, err)
			for rows.Next() {
			}
			require.NoError(t, rows.Close())
		})
	}
	fill(t, db, p, 1000, now)
	fresh := claim()
	gone := 20_000
	if raceEnabled {
		gone = 1_000
	}
	for range 5 {
		fill(t, db, p, gone, now)
		sqltest.Exec(t, &db.db, "DELETE FROM jobs")
	}
	fill(t, db, p, 1000, now)
	after := claim()
	t.Logf("pages read fresh: %d; after %d rows came and went: %d", fresh, 10*gone, after)
	assert.LessOrEqual(t, float64(after), 1.5*float64(fresh)+12)
}

// The condition for a list of IDs uses the primary key, whatever the IDs' types. Its negation
// matches all other rows.
func TestRowsOfAListAreFoundByTheirIDs(t *testing.T) {
	services.Extended(t)
	db := openFile(t, Options{})
	sqltest.Exec(t, &db.db, "CREATE TABLE mixed (id PRIMARY KEY NOT NULL, name)")
	sqltest.Exec(t, &db.db, `INSERT INTO mixed VALUES (7, 'number'), ('7', 'digit'), (X'37', 'byte'), ('["37"]', 'list'), ('it''s "é"', 'text'), (9007199254740993, 'huge'), (9007199254740992, 'near'), `+
		`(1.5, 'real'), (CAST(X'61FF' AS TEXT), 'invalid'), (CAST(X'610062' AS TEXT), 'nul'), (X'', 'empty')`)
	conn, err := db.SQL().Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	names := func(condition string, ids ...any) (all string) {
		query := "SELECT group_concat(name, ' ' ORDER BY name) FROM mixed WHERE " + condition
		require.NoError(t, conn.QueryRowContext(t.Context(), query, sql.Named("among", dialect{}.List(ids))).Scan(&all))
		return all
	}
	among := dialect{}.Among(nil, "mixed.id")
	for name, id := range map[string]any{
		"number": int64(7), "digit": "7", "byte": []byte("7"), "list": `["37"]`, "text": `it's "é"`, "huge": int64(9007199254740993),
		"real": 1.5, "invalid": "a\xff", "nul": "a\x00b", "empty": []byte{},
	} {
		assert.Equal(t, name, names(among, id, nil))
	}
	assert.Equal(t, "digit empty huge invalid list near nul real text", names("NOT ("+among+")", int64(7), nil, []byte("7")))

	sqltest.Exec(t, &db.db, "WITH RECURSIVE n(i) AS (SELECT 100 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) INSERT INTO mixed SELECT i, 'another' FROM n")
	assert.Less(t, pages(t, conn, func() { names(among, int64(7), "7") }), 20)
}
