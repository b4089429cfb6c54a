package mysql

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The number of rows that a FIFO claim reads does not grow with the backlog per key, or with other
// rows in the table.
func TestFIFOClaim_CostIsIndependentOfBacklog(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const few, many = 500, 5_000
	tables := map[string]func(*sqlq.Table){
		"standard":       func(*sqlq.Table) {},
		"runs":           func(t *sqlq.Table) { t.Runs = true },
		"processed rows": func(t *sqlq.Table) { t.ProcessedAt = "processed_at" },
		"no group": func(t *sqlq.Table) {
			t.Group = ""
			t.GroupValue = ""
		},
		"no due times": func(t *sqlq.Table) { t.RetryAfter = "" },
		"one line":     func(t *sqlq.Table) { t.Key = "" },
		"one old line": func(t *sqlq.Table) {
			t.Key = ""
			t.ProcessedAt = "processed_at"
		},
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
					db := openFresh(t, s, Options{})
					text, err := newQueue(t, db, table).SQL(t.Context(), settle.Options{})
					require.NoError(t, err)
					claims := []string{"claim"}
					if table.Key != "" && keys < few { // the second claim visits every key
						claims = append(claims, "claim again")
					}
					read := make(map[string][]int)
					for _, rows := range []int{few, many} {
						fillFIFO(t, db, table, rows, keys)
						for _, first := range []string{"DO 0", "ANALYZE TABLE jobs"} { // a queue's statistics are usually stale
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

// A leftover lease on a processed row does not block its key, and does not hide an in-flight row of
// that key.
func TestFIFO_IgnoresLeaseOfProcessedRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO = true
		table.ProcessedAt = "processed_at"
		db := openFresh(t, s, Options{})
		q := newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, msg_key, payload, processed_at, locked_until) VALUES "+
			"('main', 'a', 'done', '2020-01-01', '2100-01-01'), ('main', 'a', 'head of a', NULL, NULL), ('main', 'a', 'in work', NULL, '2099-01-01'), "+
			"('main', 'b', 'done', '2020-01-01', '2100-01-01'), ('main', 'b', 'head of b', NULL, NULL)")
		assert.Equal(t, []string{"head of b"}, sqltest.Bodies(sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{Batch: 8}), 8)))
	})
}

// Open warns about each missing FIFO index and gives its CREATE statement. The order is kept
// without the indexes.
func TestOpen_WarnsAboutMissingFIFOIndexes(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO = true
		db := openFresh(t, s, Options{})
		q := newQueue(t, db, table)
		require.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{}))

		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP INDEX jobs_line, DROP INDEX jobs_held")
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, msg_key, payload) VALUES ('main', 'a', 'a1'), ('main', 'a', 'a2'), ('main', 'b', 'b1')")
		assert.Equal(t, []string{"a1", "b1"}, sqltest.Bodies(sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{Batch: 8}), 8)))
		warnings := sqltest.OpenWarnings(t, q, settle.Options{})
		require.Len(t, warnings, 2)
		assert.Len(t, sqltest.DiffStatements(t, q.Queue), 2)
		for _, one := range warnings {
			_, create, ok := strings.Cut(one, "; run: ")
			require.True(t, ok, one)
			sqltest.Exec(t, &db.db, create)
		}
		assert.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{}))

		// A custom index counts under any name, and need not include the primary key.
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP INDEX jobs_line, ADD INDEX own (queue, msg_key, retry_after)")
		assert.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{}))
		assert.Empty(t, sqltest.DiffStatements(t, q.Queue))

		// No index is suggested if the key column is too long to be indexed.
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP INDEX own, DROP INDEX jobs_held")
		for _, long := range []string{"TINYTEXT", "VARCHAR(600)"} {
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY msg_key "+long+" CHARACTER SET utf8mb4 COLLATE utf8mb4_bin")
			assert.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{}), long)
		}
	})
}

// fillFIFO replaces the table's contents with the given number of waiting rows, spread over keys.
// It first inserts as many rows of another queue, and as many processed rows with leftover leases.
func fillFIFO(t *testing.T, db *DB, table sqlq.Table, rows, keys int) {
	t.Helper()
	sqltest.Exec(t, &db.db, "TRUNCATE jobs")
	insert := func(group, processed string) {
		columns := []string{"payload"}
		values := []string{"''"}
		for column, value := range map[string]string{table.Group: group, table.ProcessedAt: processed, table.LockedUntil: processed, table.Key: fmt.Sprint("n.i % ", keys)} {
			if column != "" {
				columns = append(columns, column)
				values = append(values, value)
			}
		}
		insertRows(t, db, rows, strings.Join(columns, ", "), strings.Join(values, ", "))
	}
	if table.Group != "" {
		insert("'another'", "NULL")
	}
	if table.ProcessedAt != "" {
		insert("'main'", "UTC_TIMESTAMP(6)")
	}
	insert("'main'", "NULL")
}

// The number of rows that claims and idle polls read does not grow with the number of delayed rows,
// at any priority.
func TestPriorityClaim_SkipsDelayedRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const few, many = 300, 3_000
	tables := map[string]func(*sqlq.Table){
		"standard":       func(*sqlq.Table) {},
		"row lock":       func(t *sqlq.Table) { t.Form = sqlq.RowLock{} },
		"advisory lock":  func(t *sqlq.Table) { *t = sqltest.In(*t, sqlq.AdvisoryLock{}) },
		"processed rows": func(t *sqlq.Table) { t.ProcessedAt = "processed_at" },
		"no group": func(t *sqlq.Table) {
			t.Group = ""
			t.GroupValue = ""
		},
		"NULL": func(*sqlq.Table) {},
	}
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, change := range tables {
			t.Run(name, func(t *testing.T) {
				table := sqlq.Standard("jobs", "main")
				table.Priority = "priority"
				change(&table)
				db := openFresh(t, s, Options{MaxConns: 3, Poll: time.Hour})
				q := newQueue(t, db, table)
				columns := "payload, priority"
				values := ""
				levels := []string{"1000", "7", "0", "-5"}
				if table.Group != "" {
					columns = "queue, " + columns
					values = "'main', "
				}
				if name == "NULL" {
					sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY priority INT")
					levels = append(levels, "NULL")
				}
				var read []int
				for _, rows := range []int{few, many} {
					for _, level := range levels {
						insertRows(t, db, rows, columns+", retry_after", values+"'', "+level+", UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
					}
					insertRows(t, db, 1, columns, values+"'last', "+levels[len(levels)-1])
					insertRows(t, db, 1, columns, values+"'first', 7")
					c := sqltest.Open(t, q, settle.Registration{})
					before := readSoFar(t, db)
					assert.Equal(t, []string{"first", "last"}, sqltest.Drain(t, c, 2))
					sqltest.RequireNoDelivery(t, c, "the others are delayed")
					require.NoError(t, c.Close(t.Context()))
					read = append(read, readSoFar(t, db)-before)
				}
				assert.Less(t, read[1]-read[0], many/2, "rows read with few and with many: %v", read)
			})
		}
	})
}

// Many delayed rows appear while a consumer is idle. Its polls must eventually skip them instead of
// scanning them.
func TestPoll_SkipsDelayedRowsAddedLater(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const many = 100_000
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.Priority = "priority"
		db := openFresh(t, s, Options{MaxConns: 3, Poll: 20 * time.Millisecond})
		q := newQueue(t, db, table)
		// The rows are prepared in another table. Inserting them under a polling consumer can take minutes.
		insertRows(t, db, many, "queue, payload, priority, retry_after", "'main', '', 7, UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
		sqltest.Exec(t, &db.db, "RENAME TABLE jobs TO later")
		sqltest.Exec(t, &db.db, "CREATE TABLE jobs LIKE later")
		c := sqltest.Open(t, q, settle.Registration{})
		var idle sync.WaitGroup
		defer idle.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		idle.Go(func() { _, _ = c.Receive(ctx, make([]*settle.Delivery, 1)) })
		// nextLook waits for the next poll and returns the rows it read, or false if none ran.
		nextPoll := func() (read int, polled bool) {
			before := readSoFar(t, db)
			selects := status(t, db, "Variable_name = 'Com_select'")
			for deadline := time.Now().Add(services.Patience(5 * time.Second)); !polled && time.Now().Before(deadline); {
				polled = status(t, db, "Variable_name = 'Com_select'") >= selects+4
			}
			return readSoFar(t, db) - before, polled
		}
		_, polled := nextPoll()
		require.True(t, polled)
		sqltest.Exec(t, &db.db, "RENAME TABLE jobs TO earlier, later TO jobs")
		for deadline := time.Now().Add(services.Patience(30 * time.Second)); ; {
			read, polled := nextPoll()
			if polled && read < many {
				return
			}
			require.True(t, time.Now().Before(deadline), "a poll still reads %d rows", read)
		}
	})
}

// Rows with a priority that the session has not seen yet are claimed in priority order, and when
// they become due.
func TestPriorityClaim_OrdersNewPriorities(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.Priority = "priority"
		db := openFresh(t, s, Options{Poll: time.Hour})
		q := newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority) VALUES ('main', 'a', 9), ('main', 'b', 9), ('main', 'd', 1)")
		c := sqltest.Open(t, q, settle.Registration{})
		require.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority, retry_after) VALUES ('main', 'c', 5, DEFAULT), ('main', 'e', -3, UTC_TIMESTAMP(6) + INTERVAL 500000 MICROSECOND)")
		assert.Equal(t, []string{"b", "c", "d", "e"}, sqltest.Drain(t, c, 4))

		// The same holds for a delayed row with a known priority.
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority, retry_after) VALUES ('main', 'f', 9, UTC_TIMESTAMP(6) + INTERVAL 500000 MICROSECOND)")
		assert.Equal(t, []string{"f"}, sqltest.Drain(t, c, 1))
	})
}

// Depth stops counting at a limit, so a larger backlog does not make it read more rows.
func TestDepth_CostIsBounded(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const counted = 100_000
	eachServer(t, func(t *testing.T, s services.Service) {
		table := sqlq.Standard("jobs", "main")
		table.Priority = "priority"
		db := openFresh(t, s, Options{MaxConns: 3})
		q := newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority, locked_until) VALUES ('main', '', 0, UTC_TIMESTAMP(6) + INTERVAL 1 DAY)")
		var read []int
		for _, rows := range []int{counted, counted / 10} {
			insertRows(t, db, rows, "queue, payload, priority, retry_after", "'main', '', 1, UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
			insertRows(t, db, rows, "queue, payload", "'main', ''")
			before := readSoFar(t, db)
			depth, err := q.Depth(t.Context(), "")
			require.NoError(t, err)
			read = append(read, readSoFar(t, db)-before)
			assert.Equal(t, []int{counted, counted, 1}, []int{*depth.Ready, *depth.Delayed, *depth.InWork})
		}
		assert.Less(t, read[1]-read[0], counted/20, "rows read before and after more came: %v", read)
	})
}

// insertRows inserts up to a million rows. values may refer to the row number as n.i.
func insertRows(t *testing.T, db *DB, rows int, columns, values string) {
	t.Helper()
	sqltest.Exec(t, &db.db, fmt.Sprintf("INSERT INTO jobs (%s) WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999) "+
		"SELECT %s FROM (SELECT 1000 * a.i + b.i AS i FROM d AS a, d AS b WHERE a.i <= %[3]d / 1000) AS n WHERE n.i < %[3]d ORDER BY n.i", columns, values, rows))
}

// rowsRead runs a query that must return a row, and returns how many rows the server read. Nothing
// else may use db meanwhile.
func rowsRead(t *testing.T, db *DB, query string, args []any) int {
	t.Helper()
	before := readSoFar(t, db)
	rows, err := db.db.DB.Query(t.Context(), query, args...)
	require.NoError(t, err)
	found := rows.Next()
	require.NoError(t, rows.Close())
	require.True(t, found)
	return readSoFar(t, db) - before
}

// readSoFar returns how many rows and index entries the server has read for the claim connections.
func readSoFar(t *testing.T, db *DB) int {
	t.Helper()
	return status(t, db, "Variable_name LIKE 'Handler_read%' OR Variable_name = 'Handler_icp_attempts'")
}

// status sums session counters over the claim connections. db must have at most three.
func status(t *testing.T, db *DB, which string) (sum int) {
	t.Helper()
	for _, p := range db.owned {
		p.SetConnMaxLifetime(0) // a connection's counters are lost when it closes
	}
	for range 3 {
		conn, err := db.db.DB.Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close()
		rows, err := conn.Query(t.Context(), "SHOW SESSION STATUS WHERE "+which)
		require.NoError(t, err)
		for rows.Next() {
			var n int
			require.NoError(t, rows.Scan(new(string), &n))
			sum += n
		}
		require.NoError(t, rows.Close())
	}
	return sum
}
