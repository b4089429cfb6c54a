package mysql

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// With the poll interval of half a second, an idle queue costs two queries per second.
func TestIdleQueue_CostsOneQueryPerPoll(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.IdleCost(t, &db.db, q.Queue) })
}

func TestIdleQueues_ShareOnePoll(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.IdleTable(t, &db.db, q.Table()) })
}

func TestIdleQueues_SharePollWithNonTextGroup(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachGroupType(t, Options{}, "", func(t *testing.T, db *DB, table sqlq.Table, groups []string) {
		sqltest.IdleGroups(t, &db.db, table, groups)
	})
}

func TestSharedPoll_UsesIndexWithNonTextGroup(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, priority := range []string{"", "priority"} {
		eachGroupType(t, Options{MaxConns: 3}, priority, func(t *testing.T, db *DB, table sqlq.Table, groups []string) {
			due := groups[len(groups)-1]
			assertPollSkipsDelayed(t, db, table, due)
			assert.Equal(t, []string{due}, dueQueues(t, db, table, groups...))
		})
	}
}

// eachGroupType runs a test on tables whose group column is not text. It passes some valid groups,
// and the table uses the first.
func eachGroupType(t *testing.T, o Options, priority string, test func(*testing.T, *DB, sqlq.Table, []string)) {
	words := []string{"main", "1", "größe"}
	eachServer(t, func(t *testing.T, s services.Service) {
		types := map[string][]string{
			"BIGINT":                     sqltest.NumberGroups,
			"BIGINT UNSIGNED":            {"1", "9223372036854775806", "9223372036854775807"},
			"DECIMAL(20, 1) UNSIGNED":    {"1.5", "2", "1.4"},
			"VARBINARY(20)":              words,
			"ENUM('main', 'größe', '1')": words,
			"ENUM('main', 'größe', '1') CHARACTER SET latin1": words,
		}
		if s == services.MariaDB {
			types["UUID"] = sqltest.UUIDGroups
		}
		for as, groups := range types {
			t.Run(as, func(t *testing.T) {
				t.Parallel()
				db := openFresh(t, s, o)
				table := sqlq.Standard("jobs", groups[0])
				table.Priority = priority
				newQueue(t, db, table)
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY queue "+as+" NOT NULL")
				test(t, db, table, groups)
			})
		}
	})
}

func TestIdleQueues_SharePollWithDelayedRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachShape(t, Options{}, func(t *testing.T, db *DB, shape sqltest.IdleShape) { sqltest.IdleDelayed(t, &db.db, shape) })
}

func TestSharedPoll_SkipsDelayedRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachShape(t, Options{MaxConns: 3}, func(t *testing.T, db *DB, shape sqltest.IdleShape) { assertPollSkipsDelayed(t, db, shape.Table, "due") })
}

func TestSharedPoll_SkipsDelayedRowsWithDescendingIndex(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachShape(t, Options{MaxConns: 3}, func(t *testing.T, db *DB, shape sqltest.IdleShape) {
		declared, err := showCreateTable(t.Context(), db.db.DB, "", "jobs")
		require.NoError(t, err)
		rest := regexp.MustCompile("`jobs_claim` \\(`queue`,(.*)\\)").FindStringSubmatch(declared)
		require.NotNil(t, rest, declared)
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP KEY jobs_claim, ADD KEY own (queue DESC, "+rest[1]+")")
		assertPollSkipsDelayed(t, db, shape.Table, "due")
	})
}

// assertPollSkipsDelayed checks that the shared poll reads about as many rows whether the table's
// group has few or many delayed rows. It inserts one due row into the group named due.
func assertPollSkipsDelayed(t *testing.T, db *DB, table sqlq.Table, due string) {
	const few, many = 300, 3_000
	query, args := sharedPollQuery(t, db, table, table.GroupValue, due)
	query = strings.ReplaceAll(query, "(SELECT ", "(SELECT /*+ NO_ICP(t) */ ") // MySQL does not count rows that index condition pushdown skips
	insertRows(t, db, 1, "queue, payload", "'"+due+"', ''")
	var read []int
	for _, rows := range []int{few, many} {
		insertRows(t, db, rows, "queue, payload, retry_after", "'"+table.GroupValue+"', '', UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
		if table.Priority != "" {
			sqltest.Exec(t, &db.db, "UPDATE jobs SET priority = id % 3 * 5")
		}
		read = append(read, rowsRead(t, db, query, args))
	}
	assert.Less(t, read[1]-read[0], few, "rows read with few and with many: %v", read)
}

// The shared poll returns a queue with many delayed rows if one row is due, at any priority. If no
// row is due, it returns the queue only if the range of priorities is too wide to probe.
func TestSharedPoll_FindsDueRowsAtAnyPriority(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const top, bottom = "9223372036854775807", "-9223372036854775808"
	queues := []struct {
		name, delayed, due string // priorities
		named              bool
	}{
		{"empty", "", "", false},
		{"one priority", "7", "", false},
		{"ONE PRIORITY", "7", "7", true},
		{"the widest span", "-40 0 60", "", false},
		{"due at its top", "-40 0 60", "60", true},
		{"due at its bottom", "-40 0 60", "-40", true},
		{"due in between", "-40 0 60", "33", true},
		{"due above it", "-40 0 60", "61", true},
		{"due below it", "-40 0 60", "-41", true},
		{"due with NULL", "0", "NULL", true},
		{"large numbers", top + " " + top + "-2", "", false},
		{"due among large numbers", top + " " + top + "-2", top + "-1", true},
		{"small numbers", bottom, "", false},
		{"too wide", top + " " + bottom, "", true},
	}
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		table := sqlq.Standard("jobs", "main")
		table.Priority = "priority"
		newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY priority BIGINT NULL")
		var all, want []string
		for _, q := range queues {
			for p := range strings.FieldsSeq(q.delayed) {
				insertRows(t, db, maxWalk+1, "queue, payload, priority, retry_after", "'"+q.name+"', '', "+p+", UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
			}
			if q.due != "" {
				insertRows(t, db, 1, "queue, payload, priority", "'"+q.name+"', '', "+q.due)
			}
			all = append(all, q.name)
			if q.named {
				want = append(want, q.name)
			}
		}
		assert.ElementsMatch(t, want, dueQueues(t, db, table, all...))
	})
}

func TestSharedPoll_DistinguishesSimilarNames(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachShape(t, Options{}, func(t *testing.T, db *DB, shape sqltest.IdleShape) {
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload) VALUES ('a', ''), ('😀', '')")
		assert.ElementsMatch(t, []string{"a", "😀"}, dueQueues(t, db, shape.Table, "A", "a", "ä", "😁", "😀"))
	})
}

// dueQueues runs the shared poll over queues and returns those that may have due rows.
func dueQueues(t *testing.T, db *DB, table sqlq.Table, queues ...string) (named []string) {
	query, args := sharedPollQuery(t, db, table, queues...)
	rows, err := db.db.DB.Query(t.Context(), query, args...)
	require.NoError(t, err)
	for rows.Next() {
		var n int
		require.NoError(t, rows.Scan(&n))
		named = append(named, queues[n])
	}
	require.NoError(t, errors.Join(rows.Err(), rows.Close()))
	return named
}

// sharedPollQuery returns the statement that polls several queues of a table together.
func sharedPollQuery(t *testing.T, db *DB, table sqlq.Table, queues ...string) (query string, args []any) {
	text, err := db.Queue(table).SQL(t.Context(), settle.Options{})
	require.NoError(t, err)
	return sqltest.Statement(t, text, "due in which groups", map[string]any{"groups": `["` + strings.Join(queues, `", "`) + `"]`, "delay": int64(1e6)})
}

// eachShape runs a test on a table of each shape, on both servers.
func eachShape(t *testing.T, o Options, test func(*testing.T, *DB, sqltest.IdleShape)) {
	types := map[string]string{"retry_after": "DATETIME(6) NULL DEFAULT (UTC_TIMESTAMP(6))", "priority": "INT NULL DEFAULT 0"}
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, shape := range sqltest.IdleShapes() {
			t.Run(shape.Name, func(t *testing.T) {
				t.Parallel()
				db := openFresh(t, s, o)
				newQueue(t, db, shape.Table)
				for _, column := range shape.Nullable {
					sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY "+column+" "+types[column])
				}
				test(t, db, shape)
			})
		}
	})
}

// A message published in an application's transaction is delivered soon after the commit, although
// nothing notifies the consumer.
func TestPublishTx_IsDeliveredSoonAfterCommit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, _ *DB, q *Queue) {
		onFakeClock(t, h.dsn, func(t *testing.T, db *DB) { sqltest.FindsRowAfterCommit(t, &db.db, db.Queue(q.Table()).Queue) })
	})
}

func TestClaim_FindsRowBehindManyInFlight(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		sqltest.FindsRowBehindInFlight(t, &db.db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Minute})).Queue)
	})
}
