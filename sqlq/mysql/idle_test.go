package mysql

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// An idle queue costs two queries a second, with half a second a Poll.
func TestAnIdleQueueCostsOneLookAPoll(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.IdleCost(t, &db.db, q.Queue) })
}

func TestTheIdleQueuesOfATableShareALook(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.IdleTable(t, &db.db, q.Table()) })
}

func TestIdleQueuesWithDelayedRowsShareALook(t *testing.T) {
	eachShape(t, Options{}, func(t *testing.T, db *DB, shape sqltest.IdleShape) { sqltest.IdleDelayed(t, &db.db, shape) })
}

// A round reads as many rows whether few or many are delayed.
func TestARoundDoesNotWalkOverDelayedRows(t *testing.T) {
	const few, many = 300, 3_000
	eachShape(t, Options{MaxConns: 3}, func(t *testing.T, db *DB, shape sqltest.IdleShape) {
		text, err := db.Queue(shape.Table).SQL(t.Context(), settle.Options{})
		require.NoError(t, err)
		query, args := sqltest.Statement(t, text, "due in which groups", map[string]any{"groups": `["main", "due"]`, "delay": int64(1e6)})
		query = strings.ReplaceAll(query, "(SELECT ", "(SELECT /*+ NO_ICP(t) */ ") // MySQL does not count what its engine passes over
		insertRows(t, db, 1, "queue, payload", "'due', ''")
		var read []int
		for _, rows := range []int{few, many} {
			insertRows(t, db, rows, "queue, payload, retry_after", "'main', '', UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
			read = append(read, rowsRead(t, db, query, args))
		}
		assert.Less(t, read[1]-read[0], few, "rows read with few and with many: %v", read)
	})
}

// eachShape runs a test on a table of each shape, on both servers.
func eachShape(t *testing.T, o Options, test func(*testing.T, *DB, sqltest.IdleShape)) {
	types := map[string]string{"retry_after": "DATETIME(6) NULL DEFAULT (UTC_TIMESTAMP(6))", "priority": "INT NULL DEFAULT 0"}
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, shape := range sqltest.IdleShapes() {
			t.Run(shape.Name, func(t *testing.T) {
				t.Parallel()
				db := fresh(t, s, o)
				newQueue(t, db, shape.Table)
				for _, column := range shape.Nullable {
					sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY "+column+" "+types[column])
				}
				test(t, db, shape)
			})
		}
	})
}

// What a transaction of the caller's publishes is seen soon after its commit, though nobody tells of that.
func TestWhatATransactionPublishesIsLookedFor(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) { sqltest.Uncommitted(t, &db.db, q.Queue) })
}

func TestARowBehindManyInWorkIsFound(t *testing.T) {
	eachServer(t, func(t *testing.T, s services.Service) {
		db := fresh(t, s, Options{})
		sqltest.BehindMany(t, &db.db, newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Minute})).Queue)
	})
}
