package sqlite

import (
	"context"
	"database/sql"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// With the default poll interval of half a second, an idle queue costs two queries per second.
func TestAnIdleConsumerReadsOnceAPoll(t *testing.T) {
	assert.Equal(t, 500*time.Millisecond, defaultPoll)
	db := openFile(t, Options{})
	sqltest.IdleCost(t, &db.db, newQueue(t, db, leased(time.Minute)).Queue)
}

func TestIdleQueues_ShareOnePoll(t *testing.T) {
	db := openFile(t, Options{})
	sqltest.IdleTable(t, &db.db, newQueue(t, db, leased(time.Minute)).Table())
}

func TestIdleQueues_SharePollWithDelayedRows(t *testing.T) {
	services.Extended(t)
	eachShape(t, func(t *testing.T, db *DB, shape sqltest.IdleShape) { sqltest.IdleDelayed(t, &db.db, shape) })
}

// The shared poll reads about as many pages whether few or many rows are delayed.
func TestSharedPoll_SkipsDelayedRows(t *testing.T) {
	services.Extended(t)
	eachShape(t, func(t *testing.T, db *DB, shape sqltest.IdleShape) {
		text, err := db.Queue(shape.Table).SQL(t.Context(), settle.Options{})
		require.NoError(t, err)
		query, args := sqltest.Statement(t, text, "due in which groups", map[string]any{"groups": `["main"]`, "now": 1, "delay": 1})
		conn, err := db.SQL().Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close()
		var read []int
		for _, rows := range []int{500, 10_000} {
			sqltest.Exec(t, &db.db, "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) INSERT INTO jobs (queue, payload) SELECT 'main', 'x' FROM n", rows)
			read = append(read, pages(t, conn, func() {
				require.ErrorIs(t, conn.QueryRowContext(t.Context(), query, args...).Scan(new(int)), sql.ErrNoRows)
			}))
		}
		assert.LessOrEqual(t, read[1], read[0]+12, "pages read with few and with many: %v", read)
	})
}

// eachShape runs a test on a table of each shape.
func eachShape(t *testing.T, test func(*testing.T, *DB, sqltest.IdleShape)) {
	for _, shape := range sqltest.IdleShapes() {
		t.Run(shape.Name, func(t *testing.T) {
			t.Parallel()
			db := openFile(t, Options{})
			newQueue(t, db, shape.Table)
			create := sqltest.One[string](t, &db.db, "SELECT group_concat(sql, ';') FROM sqlite_schema WHERE tbl_name = 'jobs'")
			for _, column := range shape.Nullable {
				create = strings.Replace(create, quote(column)+" INTEGER NOT NULL", quote(column)+" INTEGER", 1)
			}
			sqltest.Exec(t, &db.db, "DROP TABLE jobs; "+create)
			test(t, db, shape)
		})
	}
}

// Activity in the same process wakes a consumer whose poll interval is an hour.
func TestAConsumerIsWokenByThisProcess(t *testing.T) {
	wakes := sqltest.WakeActions()
	wakes["publish through another handle"] = func(t *testing.T, db *engine.Database, q *engine.Queue, _ settle.Consumer, _ *settle.Delivery) {
		path := sqltest.One[string](t, db, "SELECT file FROM pragma_database_list")
		sqltest.Publish(t, openPath(t, path, Options{}).Queue(q.Table()), "x")
	}
	for name, do := range wakes {
		t.Run(name, func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.WakesConsumer(t, &db.db, newQueue(t, db, leased(time.Minute)).Queue, do)
		})
	}
}

// A message published in an application's transaction is delivered soon after the commit, although
// nothing notifies the consumer.
func TestPublishTx_IsDeliveredSoonAfterCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{})
		sqltest.FindsRowAfterCommit(t, &db.db, newQueue(t, db, leased(time.Minute)).Queue)
	})
}

// A dead-letter group is an ordinary queue: a new dead letter wakes its consumer.
func TestAConsumerOfDeadLettersIsWoken(t *testing.T) {
	db := openFile(t, Options{Poll: time.Hour})
	q := newQueue(t, db, leased(time.Minute))
	deadTable := q.Table()
	deadTable.GroupValue = "main.dead"
	waiter := sqltest.Open(t, db.Queue(deadTable), settle.Registration{})
	got := make(chan []*settle.Delivery, 1)
	go func() { got <- sqltest.Receive(t, waiter, 1) }()
	sqltest.Publish(t, q, "x")
	c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 2, DeadLetter: "main.dead"})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], deadLetterVerdict))
	d := (<-got)[0]
	assert.Equal(t, "x", string(d.Body))
	assert.Equal(t, 2, d.Attempt, "a dead letter keeps its attempt count")
}

func TestStopEndsAReceiveThatWaits(t *testing.T) {
	db := openFile(t, Options{Poll: time.Hour})
	q := newQueue(t, db, leased(time.Minute))
	c := sqltest.Open(t, q, settle.Registration{})
	done := make(chan error, 1)
	go func() {
		_, err := c.Receive(context.Background(), make([]*settle.Delivery, 1))
		done <- err
	}()
	require.NoError(t, c.Stop(t.Context()))
	require.Error(t, <-done)
	sqltest.Publish(t, q, "x")
	n, err := c.Receive(t.Context(), make([]*settle.Delivery, 1))
	require.Error(t, err)
	require.Zero(t, n, "nothing is claimed after Stop")
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"))
}

func TestClaim_FindsRowBehindManyInFlight(t *testing.T) {
	services.Extended(t)
	db := openFile(t, Options{})
	sqltest.FindsRowBehindInFlight(t, &db.db, newQueue(t, db, leased(time.Minute)).Queue)
}
