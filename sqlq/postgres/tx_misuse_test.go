package postgres

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// This file tests handlers that misuse their transaction. Each message must still reach a final
// state.

// The handler runs COMMIT itself, so its writes and the ack are not atomic.
func TestHandleTx_RedeliversAfterRawCommit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		sqltest.Publish(t, q, "a")
		stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			out := write(ackIt)(ctx, tx, d)
			if d.Attempt == 1 {
				_, err := tx.Exec(ctx, "COMMIT")
				assert.NoError(t, err)
			}
			return out
		}, settle.Options{Workers: 1}) // COMMIT releases the lock, so a second worker could claim the row before the attempt is recorded
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Equal(t, "a/1 a/2", sqltest.One[string](t, &db.db, entries))
	})
}

// On a wrapped pool, a timeout may close the connection. A delivery that loses its lock this way
// cannot be dead-lettered, so the next delivery, beyond MaxAttempts, is.
func TestHandleTx_TimeoutThatClosesConnectionUsesAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachKind(t, func(t *testing.T, handle register) {
		onFakeClock(t, func(t *testing.T, opened *DB) {
			config := plainConfig(t, opened)
			config.MaxConns = 8
			db := wrapConfig(t, config, Options{})
			for i, f := range forms() {
				table := sqltest.In(sqlq.Standard(fmt.Sprint("jobs", i), "main"), f)
				q := newQueue(t, db, table)
				sqltest.Publish(t, q, "a")
				stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
					_, err := tx.Exec(ctx, "SELECT pg_sleep(60)")
					return settle.Retry(err)
				}, settle.Options{Timeout: 100 * time.Millisecond, MaxAttempts: 3, DeadLetter: "main.dead"})
				sqltest.Eventually(t, &db.db, "main.dead", "SELECT queue FROM "+table.Name)
				require.NoError(t, stop())
				got := sqltest.One[int](t, &db.db, "SELECT attempt FROM "+table.Name)
				switch f.(type) {
				case sqlq.Lease:
					assert.Equal(t, 4, got)
				case sqlq.AdvisoryLock:
					assert.Equal(t, 5, got)
				default: // another worker may have taken the row before its attempt was counted
					assert.GreaterOrEqual(t, got, 5)
					assert.LessOrEqual(t, got, 20)
				}
			}
		})
	})
}

// The handler runs exactly MaxAttempts times, whichever connection records the attempt.
func TestHandleTx_FailedStatementUsesOneAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		const rows = 20
		sqltest.Publish(t, q, make([]string, rows)...)
		var calls atomic.Int64
		var failed atomic.Value
		rt := &settle.Runtime{Logger: sqltest.Quiet, Observer: observerFunc(func(s settle.Settled) {
			if s.Err != nil {
				failed.Store(s.Err)
			}
		})}
		handle(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			calls.Add(1)
			_, err := tx.Exec(ctx, "SELECT 1/0")
			if d.Attempt == 2 {
				return settle.RetryAfter(time.Millisecond, err)
			}
			return settle.Retry(err)
		}, settle.Options{Workers: 4, MaxAttempts: 3, DeadLetter: "main.dead"})
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- rt.Run(ctx) }()
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		cancel()
		require.NoError(t, <-ran)
		assert.Equal(t, int64(3*rows), calls.Load())
		assert.Nil(t, failed.Load(), "a settlement failed")
		assert.Equal(t, rows, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs WHERE queue = 'main.dead' AND attempt = 4"))
	})
}

func TestHandleTx_AckAfterFailedStatementUsesOneAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		const rows = 10
		sqltest.Publish(t, q, make([]string, rows)...)
		var calls atomic.Int64
		stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
			calls.Add(1)
			_, _ = tx.Exec(ctx, "SELECT 1/0")
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 3, DeadLetter: "main.dead"})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Equal(t, int64(3*rows), calls.Load())
	})
}

// The ack finds no row, so the transaction is rolled back and the attempt fails. With a lease, the
// retry waits for the lease to expire.
func TestHandleTx_HandlerThatDeletesItsRowFails(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachKind(t, func(t *testing.T, handle register) {
		eachFormOnFakeClock(t, func(t *testing.T, db *DB, q *Queue) {
			q = db.Queue(sqltest.KillTable(q.Table().Form))
			withLedger(t, db)
			sqltest.Publish(t, q, "a")
			var calls atomic.Int64
			stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				calls.Add(1)
				if _, err := tx.Exec(ctx, "DELETE FROM jobs"); err != nil {
					return settle.Retry(err)
				}
				return write(ackIt)(ctx, tx, d)
			}, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "main.dead"})
			sqltest.Eventually(t, &db.db, "main.dead", "SELECT queue FROM jobs")
			require.NoError(t, stop())
			assert.Empty(t, sqltest.One[string](t, &db.db, entries))
			assert.EqualValues(t, 3, calls.Load())
		})
	})
}

func TestHandleTx_HungHandlerDoesNotBlockClose(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachTx(t, nil, func(t *testing.T, db *DB, q *Queue, handle register) {
		theirs, err := Open(db.Pool().Config().ConnString(), Options{})
		require.NoError(t, err)
		sqltest.Publish(t, q, "a")
		started := make(chan struct{})
		proceed := make(chan struct{})
		returned := make(chan struct{})
		rt := &settle.Runtime{Logger: sqltest.Quiet, DrainTimeout: 50 * time.Millisecond}
		handle(rt, theirs.Queue(q.Table()), func(context.Context, pgx.Tx, *settle.Delivery) settle.Outcome {
			defer close(returned)
			close(started)
			<-proceed
			return settle.Ack()
		}, settle.Options{})
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- rt.Run(ctx) }()
		<-started
		cancel()
		require.Error(t, <-ran)
		closed := make(chan error, 1)
		go func() { closed <- theirs.Close() }()
		select {
		case err := <-closed:
			assert.NoError(t, err)
		case <-time.After(deadline):
			t.Error("Close waits for the handler")
		}
		close(proceed)
		<-returned
		c := sqltest.Open(t, q, settle.Registration{})
		require.Equal(t, []string{"a"}, sqltest.Bodies(sqltest.Receive(t, c, 1)))
	})
}
