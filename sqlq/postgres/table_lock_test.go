package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// lockWriters blocks all writes to jobs until unlock is called, as CREATE INDEX does. Rows can
// still be read and locked.
func lockWriters(t *testing.T, db *DB) (unlock func()) {
	t.Helper()
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	_, err = tx.Exec(t.Context(), "LOCK TABLE jobs IN SHARE MODE")
	require.NoError(t, err)
	return func() { require.NoError(t, tx.Rollback(t.Context())) }
}

// requireAckTimesOut acks the deliveries while the table is locked, and requires retryable errors.
func requireAckTimesOut(t *testing.T, c settle.Consumer, ds ...*settle.Delivery) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
	defer cancel()
	batch := make([]settle.Settlement, len(ds))
	for i, d := range ds {
		batch[i] = settle.Settlement{Delivery: d, Verdict: ack}
	}
	c.Settle(ctx, batch)
	for _, one := range batch {
		require.Error(t, one.Err)
		require.NotErrorIs(t, one.Err, settle.ErrLeaseLost)
		require.False(t, settle.IsRefused(one.Err) || settle.IsPermanent(one.Err), "the error must be retryable: %v", one.Err)
	}
}

// The table stays locked for longer than a settlement waits. No other consumer gets the rows, no
// attempt is used, and the acks succeed after the lock is released.
func TestTableLock_DeliveriesKeepTheirRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		for _, n := range []int{1, 5} {
			t.Run(fmt.Sprintf("%T %d", f, n), func(t *testing.T) {
				t.Parallel()
				inFormOnFakeClock(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
					for i := range n {
						sqltest.Publish(t, q, fmt.Sprint(i))
					}
					var lost atomic.Int64
					c := sqltest.Open(t, q, settle.Registration{Batch: n, Prefetch: n, Notify: func(n settle.Notice) {
						if n.Kind == settle.NoticeLeaseLost {
							lost.Add(1)
						}
					}})
					ds := sqltest.Receive(t, c, n)
					require.Len(t, ds, n)
					const attempts = "SELECT sum(attempt) FROM jobs"
					before := sqltest.One[int](t, &db.db, attempts)
					unlock := lockWriters(t, db)
					for range 2 {
						requireAckTimesOut(t, c, ds...)
					}
					unlock()
					sqltest.RequireNoDelivery(t, sqltest.Open(t, q, settle.Registration{}), "the first consumer still holds the rows")
					require.Equal(t, before, sqltest.One[int](t, &db.db, attempts))
					for _, err := range sqltest.SettleAll(c, ack, ds...) {
						require.NoError(t, err)
					}
					require.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
					require.Zero(t, lost.Load())
				})
			})
		}
	}
}

// The ack times out, so the handler's writes are rolled back. The message is redelivered only after
// the table is unlocked and the row can be deferred.
func TestTableLock_RollsBackHandlerWithoutUsingAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			t.Parallel()
			inFormOnFakeClock(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				withLedger(t, db)
				sqltest.Publish(t, q, "a")
				source, handle := engine.Transactional(q.Queue, engine.TxRules{}, nil, write(ackIt))
				c := sqltest.Open(t, source, settle.Registration{})
				d := sqltest.Receive(t, c, 1)[0]
				handle(t.Context(), d)
				unlock := lockWriters(t, db)
				for range 2 {
					requireAckTimesOut(t, c, d)
				}
				unlock()
				sqltest.RequireNoDelivery(t, sqltest.Open(t, q, settle.Registration{}), "the first consumer still holds the row")
				require.True(t, settle.IsRefused(sqltest.Settle(c, d, ack)), "the row is deferred")
				d = sqltest.Receive(t, c, 1)[0]
				require.Equal(t, 1, d.Attempt)
				handle(t.Context(), d)
				require.NoError(t, sqltest.Settle(c, d, ack))
				require.Equal(t, "a/1", sqltest.One[string](t, &db.db, entries))
			})
		})
	}
}

// A migration builds an index and then updates all rows, including one in flight. The consumer must
// give up its row lock.
func TestTableLock_MigrationWinsDeadlock(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db, q := rowLock(t, Options{})
	theirs := openURL(t, withParam(db.Pool().Config().ConnString(), "deadlock_timeout", "20"), Options{}).Queue(q.Table())
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, theirs, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SET LOCAL deadlock_timeout = '1min'; CREATE INDEX ON jobs (created_at)")
	require.NoError(t, err)
	requireAckTimesOut(t, c, d)
	changed := make(chan error, 1)
	go func() {
		_, err := tx.Exec(t.Context(), "UPDATE jobs SET msg_key = 'new'")
		changed <- errors.Join(err, tx.Commit(t.Context()))
	}()
	sqltest.Eventually(t, &db.db, true, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'UPDATE jobs SET msg_key%' AND pid = $1::int)", int(tx.Conn().PgConn().PID()))
	require.True(t, settle.IsRefused(sqltest.Settle(c, d, ack)))
	require.NoError(t, <-changed)
	d = sqltest.Receive(t, c, 1)[0]
	require.Equal(t, 1, d.Attempt)
	require.NoError(t, sqltest.Settle(c, d, ack))
}
