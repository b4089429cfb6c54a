package mysql

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// lateReportDB makes one batch wait until its context ends, like a lock that the server has not reported yet.
type lateReportDB struct {
	engine.DB
	next atomic.Bool
}

func (d *lateReportDB) Batch(ctx context.Context, steps []engine.Step) error {
	if !d.next.CompareAndSwap(true, false) {
		return d.DB.Batch(ctx, steps)
	}
	<-ctx.Done()
	return driver.Unsure(ctx.Err())
}

// MySQL checks lock waits once a second, which can take longer than a short lease allows a try.
func TestSettle_ReportsALockThatOutlastsAShortLease(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, sqltest.NewDatabase(t, sqltest.MySQL), func(t *testing.T, db *DB) {
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 4 * time.Second}))
		sqltest.Publish(t, q.Queue, "a", "b")
		c := sqltest.Open(t, q, settle.Registration{Workers: 2})
		ds := sqltest.Receive(t, c, 2)
		require.Len(t, ds, 2)
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, tx.QueryRowContext(t.Context(), "SELECT id FROM jobs WHERE id = ? FOR UPDATE", ds[1].ID).Scan(new(int)))

		late := &lateReportDB{DB: db.db.DB}
		late.next.Store(true)
		db.db.DB = late
		errs := sqltest.SettleOnce(c, ack, ds...)
		assert.NoError(t, errs[0])
		assert.ErrorContains(t, errs[1], "locked by another session")
	})
}

func TestTimeout_KillsTheStatementOnAFullPool(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := openFresh(t, services.MySQL, Options{MaxConns: 1})
	const sleeping = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND STATE = 'User sleep'"
	await := func(want int) {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			var n int
			assert.NoError(c, db.SQL().QueryRowContext(t.Context(), sleeping).Scan(&n))
			assert.Equal(c, want, n)
		}, sqltest.Deadline, 10*time.Millisecond)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- db.db.DB.Batch(ctx, []engine.Step{{SQL: "DO SLEEP(600)"}}) }()
	await(1)
	cancel()
	require.Error(t, <-ended)
	await(0)
}

// A claim of another consumer can hold the locks of leased rows for a round trip.
func TestSettle_OutwaitsARoundTripOnASlowServer(t *testing.T) {
	services.Extended(t)
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.OnFakeClock(t, sqltest.MySQL, sqltest.NewDatabaseOn(t, sqltest.MySQL, s), func(t *testing.T, connect func() *sqltest.ClockLine) {
			const roundTrip = 2 * time.Second
			line := connect()
			db := openDSN(t, line.DSN, Options{MaxConns: 1})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, &db.db, "CREATE TABLE acks (id SERIAL, lock_timeout INT)")
			sqltest.Exec(t, &db.db, "CREATE TRIGGER acked AFTER DELETE ON jobs FOR EACH ROW INSERT INTO acks (lock_timeout) VALUES (@@innodb_lock_wait_timeout)")
			c := sqltest.Open(t, q, settle.Registration{Workers: 1})
			lockTimeoutOfAck := func() time.Duration {
				sqltest.Publish(t, q.Queue, "a")
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
				return time.Duration(sqltest.One[int](t, &db.db, "SELECT lock_timeout FROM acks ORDER BY id DESC LIMIT 1")) * time.Second
			}
			assert.Equal(t, time.Second, lockTimeoutOfAck())

			line.DelayReplies(roundTrip)
			assert.Greater(t, lockTimeoutOfAck(), roundTrip)

			line.Restore()
			for range 3 { // the response time halves with each fast statement
				lockTimeoutOfAck()
			}
			assert.Equal(t, time.Second, lockTimeoutOfAck())
		})
	})
}
