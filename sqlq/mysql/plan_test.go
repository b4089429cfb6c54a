package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A claim of a FIFO queue reads as many rows whether the lines of its keys are short or long, whatever else is in the table.
func TestFIFOClaimsReadNoMoreWhereMoreRowsWait(t *testing.T) {
	const few, many = 500, 5_000
	tables := map[string]func(*sqlq.Table){
		"standard":       func(*sqlq.Table) {},
		"runs":           func(t *sqlq.Table) { t.Runs = true },
		"processed rows": func(t *sqlq.Table) { t.ProcessedAt = "processed_at" },
		"no group":       func(t *sqlq.Table) { t.Group, t.GroupValue = "", "" },
		"no due times":   func(t *sqlq.Table) { t.RetryAfter = "" },
		"one line":       func(t *sqlq.Table) { t.Key = "" },
		"one old line":   func(t *sqlq.Table) { t.Key, t.ProcessedAt = "", "processed_at" },
	}
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, change := range tables {
			table := sqlq.Standard("jobs", "main")
			table.FIFO = true
			change(&table)
			for _, keys := range []int{5, 100, many} {
				if table.Key == "" && keys != many {
					continue
				}
				t.Run(fmt.Sprintf("%s, %d keys", name, keys), func(t *testing.T) {
					db := fresh(t, s, Options{})
					text, err := newQueue(t, db, table).SQL(t.Context(), settle.Options{})
					require.NoError(t, err)
					claims := []string{"claim"}
					if table.Key != "" && keys < few { // the second looks at every key
						claims = append(claims, "claim again")
					}
					read := make(map[string][]int)
					for _, rows := range []int{few, many} {
						fillLines(t, db, table, rows, keys)
						for _, first := range []string{"DO 0", "ANALYZE TABLE jobs"} { // the server's figures of a queue are mostly old
							sqltest.Exec(t, &db.db, first)
							for _, claim := range claims {
								query, args := sqltest.Statement(t, text, claim, map[string]any{"group": "main", "lease": int64(1e6), "limit": int64(8), "scan": int64(96)})
								read[claim+", after "+first] = append(read[claim+", after "+first], rowsRead(t, db, query, args))
							}
						}
					}
					for claim, n := range read {
						assert.LessOrEqual(t, n[1], n[0]+n[0]/2, "%s: rows read with %d and with %d: %v", claim, few, many, n)
					}
				})
			}
		}
	})
}

// The lease that a processed row still has keeps no line waiting, and hides no row that is in work.
func TestALeaseOfAProcessedRowIsOfNoLine(t *testing.T) {
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO, table.ProcessedAt = true, "processed_at"
		db := fresh(t, s, Options{})
		q := newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, msg_key, payload, processed_at, locked_until) VALUES "+
			"('main', 'a', 'done', '2020-01-01', '2100-01-01'), ('main', 'a', 'head of a', NULL, NULL), ('main', 'a', 'in work', NULL, '2099-01-01'), "+
			"('main', 'b', 'done', '2020-01-01', '2100-01-01'), ('main', 'b', 'head of b', NULL, NULL)")
		assert.Equal(t, []string{"head of b"}, sqltest.Bodies(sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{Batch: 8}), 8)))
	})
}

// The indexes that the lines of a FIFO queue lack are told, each with its statement. Without them the order holds all the same.
func TestMissingIndexesOfLinesAreTold(t *testing.T) {
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO = true
		db := fresh(t, s, Options{})
		q := newQueue(t, db, table)
		require.Empty(t, sqltest.Weakened(t, q, settle.Options{}))

		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP INDEX jobs_line, DROP INDEX jobs_held")
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, msg_key, payload) VALUES ('main', 'a', 'a1'), ('main', 'a', 'a2'), ('main', 'b', 'b1')")
		assert.Equal(t, []string{"a1", "b1"}, sqltest.Bodies(sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{Batch: 8}), 8)))
		said := sqltest.Weakened(t, q, settle.Options{})
		require.Len(t, said, 2)
		for _, one := range said {
			_, create, ok := strings.Cut(one, "; run: ")
			require.True(t, ok, one)
			sqltest.Exec(t, &db.db, create)
		}
		assert.Empty(t, sqltest.Weakened(t, q, settle.Options{}))

		// One of the user's own serves under any name, and need not name the primary key.
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP INDEX jobs_line, ADD INDEX own (queue, msg_key, retry_after)")
		assert.Empty(t, sqltest.Weakened(t, q, settle.Options{}))

		// None is asked for that the server would refuse to make.
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP INDEX own, DROP INDEX jobs_held")
		for _, long := range []string{"TINYTEXT", "VARCHAR(600)"} {
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY msg_key "+long+" CHARACTER SET utf8mb4 COLLATE utf8mb4_bin")
			assert.Empty(t, sqltest.Weakened(t, q, settle.Options{}), long)
		}
	})
}

// fillLines leaves so many rows waiting, whose keys take turns. As many of another queue come before them, and as many that
// are processed, by somebody who has left their leases.
func fillLines(t *testing.T, db *DB, table sqlq.Table, rows, keys int) {
	t.Helper()
	sqltest.Exec(t, &db.db, "TRUNCATE jobs")
	insert := func(group, processed string) {
		columns, values := []string{"payload"}, []string{"''"}
		for column, value := range map[string]string{table.Group: group, table.ProcessedAt: processed, table.LockedUntil: processed, table.Key: fmt.Sprint("n.i % ", keys)} {
			if column != "" {
				columns, values = append(columns, column), append(values, value)
			}
		}
		sqltest.Exec(t, &db.db, fmt.Sprintf("INSERT INTO jobs (%s) WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 99) "+
			"SELECT %s FROM (SELECT 100 * a.i + b.i AS i FROM d AS a, d AS b) AS n WHERE n.i < %d ORDER BY n.i", strings.Join(columns, ", "), strings.Join(values, ", "), rows))
	}
	if table.Group != "" {
		insert("'another'", "NULL")
	}
	if table.ProcessedAt != "" {
		insert("'main'", "UTC_TIMESTAMP(6)")
	}
	insert("'main'", "NULL")
}

// rowsRead runs a query, which has to find something, and returns how many rows and entries of indexes the server says it has read for that.
func rowsRead(t *testing.T, db *DB, query string, args []any) int {
	t.Helper()
	conn, err := db.db.DB.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	count := func() (sum int) {
		rows, err := conn.Query(t.Context(), "SHOW SESSION STATUS WHERE Variable_name LIKE 'Handler_read%' OR Variable_name = 'Handler_icp_attempts'")
		require.NoError(t, err)
		for rows.Next() {
			var n int
			require.NoError(t, rows.Scan(new(string), &n))
			sum += n
		}
		require.NoError(t, rows.Close())
		return sum
	}
	before := count()
	rows, err := conn.Query(t.Context(), query, args...)
	require.NoError(t, err)
	found := rows.Next()
	require.NoError(t, rows.Close())
	require.True(t, found)
	return count() - before
}
