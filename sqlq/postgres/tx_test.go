package postgres

import (
	"context"
	"errors"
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
	"github.com/settlemq/settle/sqlq/engine"
)

// eachLedger runs a test for each claim form and transaction type, with a table ledger for the
// handlers' writes.
func eachLedger(t *testing.T, test func(t *testing.T, db *DB, q *Queue, handle register)) {
	eachTx(t, nil, func(t *testing.T, db *DB, q *Queue, handle register) {
		withLedger(t, db)
		test(t, db, q, handle)
	})
}

func withLedger(t *testing.T, db *DB) { sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry text)") }

// write returns a handler that logs the body and attempt in the ledger, then calls outcome.
func write(outcome func(d *settle.Delivery) settle.Outcome) txHandler {
	return func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.Exec(ctx, "INSERT INTO ledger VALUES ($1)", fmt.Sprintf("%s/%d", d.Body, d.Attempt)); err != nil {
			return settle.Retry(err)
		}
		return outcome(d)
	}
}

func ackIt(*settle.Delivery) settle.Outcome { return settle.Ack() }

func handleTx(t testing.TB, q *Queue, h txHandler, o settle.Options) (stop func() error) {
	return register(HandleTx).serve(t, q, h, o)
}

const entries = "SELECT coalesce(string_agg(entry, ' ' ORDER BY entry), '') FROM ledger"

// An ack commits the handler's writes with the settlement. Every other outcome rolls them back and
// still settles the message.
func TestTransactionalOutcomes(t *testing.T) {
	t.Parallel()
	boom := errors.New("boom")
	first := func(o settle.Outcome) func(*settle.Delivery) settle.Outcome {
		return func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				return o
			}
			return settle.Ack()
		}
	}
	for _, c := range []struct {
		name    string
		handler txHandler
		entries string
		jobs    string
	}{
		{"ack", write(ackIt), "a/1", ""},
		{"drop", write(first(settle.Drop(boom))), "", ""},
		{"dead-letter", write(first(settle.DeadLetter(boom))), "", "main.dead 2 boom"},
		{"retry, then ack", write(first(settle.Retry(boom))), "a/2", ""},
		{"a delayed retry, then ack", write(first(settle.RetryAfter(10*time.Millisecond, boom))), "a/2", ""},
		{"retries up to the cap", write(func(*settle.Delivery) settle.Outcome { return settle.Retry(boom) }), "", "main.dead 4 boom"},
		{"a panic, then ack", write(func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				panic("boom")
			}
			return settle.Ack()
		}), "a/2", ""},
		{"a statement that fails, then ack", func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				_, err := tx.Exec(ctx, "SELECT 1/0")
				return settle.Retry(err)
			}
			return write(ackIt)(ctx, tx, d)
		}, "a/2", ""},
		{"an ack in a transaction that has failed", func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				_, _ = tx.Exec(ctx, "SELECT 1/0")
				return settle.Ack() // the aborted transaction cannot commit
			}
			return write(ackIt)(ctx, tx, d)
		}, "a/2", ""},
		{"savepoints of the handler's own", func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			_ = pgx.BeginFunc(ctx, tx, func(nested pgx.Tx) error {
				_, err := nested.Exec(ctx, "INSERT INTO ledger VALUES (1/0)")
				return err
			})
			return write(ackIt)(ctx, tx, d)
		}, "a/1", ""},
		{"a commit that fails, then ack", func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 { // the deferred foreign key is checked at commit
				_, err := tx.Exec(ctx, "INSERT INTO child VALUES (99)")
				if err != nil {
					return settle.DeadLetter(err)
				}
				return settle.Ack()
			}
			return write(ackIt)(ctx, tx, d)
		}, "a/2", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			pgxForms := services.Tiers{"AdvisoryLock": services.Extended}
			eachTxIn(t, pgxForms, nil, nil, func(t *testing.T, db *DB, q *Queue, handle register) {
				withLedger(t, db)
				sqltest.Exec(t, &db.db, "CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent DEFERRABLE INITIALLY DEFERRED)")
				sqltest.Publish(t, q, "a")
				stop := handle.serve(t, q, c.handler, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "main.dead"})
				sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
				require.NoError(t, stop())
				assert.Equal(t, c.entries, sqltest.One[string](t, &db.db, entries))
				assert.Equal(t, c.jobs, sqltest.One[string](t, &db.db, "SELECT coalesce(string_agg(concat_ws(' ', queue, attempt, cause), ','), '') FROM jobs"))
			})
		})
	}
}

func TestHandleTx_RejectsCommitAndRollbackByHandler(t *testing.T) {
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		sqltest.Publish(t, q, "a")
		kept := make(chan pgx.Tx, 1)
		stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			out := write(ackIt)(ctx, tx, d)
			if err := tx.Commit(ctx); !assert.ErrorContains(t, err, "return settle.Ack()") {
				return settle.DeadLetter(err)
			}
			assert.Error(t, tx.Rollback(ctx))
			kept <- tx
			return out
		}, settle.Options{})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Equal(t, "a/1", sqltest.One[string](t, &db.db, entries))
		_, err := (<-kept).Exec(t.Context(), "INSERT INTO ledger VALUES ('late')")
		require.ErrorIs(t, err, pgx.ErrTxClosed, "the transaction is closed after the handler returns")
	})
}

// A handler's timeout cancels its query and leaves the transaction to be settled.
func TestATimeoutCancelsTheQueryOnly(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, handle register) {
		eachFormOnFakeClockIn(t, nil, func(t *testing.T, db *DB, q *Queue) {
			sqltest.Publish(t, q, "a")
			var backend atomic.Int64
			stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				if d.Attempt == 1 {
					var pid int64
					if err := tx.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid); err != nil {
						return settle.DeadLetter(err)
					}
					backend.Store(pid)
					_, err := tx.Exec(ctx, "SELECT pg_sleep(60)")
					return settle.Retry(err)
				}
				return settle.Ack()
			}, settle.Options{Timeout: 200 * time.Millisecond, MaxAttempts: 3, DeadLetter: "main.dead"})
			sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
			require.NoError(t, stop())
			assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
			assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM pg_stat_activity WHERE pid = $1", backend.Load()), "the connection was given up")
		})
	})
}

// A handler cannot call Wake after its commit, so the library must.
func TestHandleTx_CommitWakesLocalConsumers(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, handle register) {
		for _, form := range forms() {
			t.Run(fmt.Sprintf("%T", form), func(t *testing.T) {
				extendedLocks.Declare(t, sqltest.FormName(form))
				db := fresh(t, Options{Poll: time.Hour})
				table := sqltest.In(sqlq.Standard("jobs", "main"), form)
				q := newQueue(t, db, table)
				table.GroupValue = "next"
				next := db.Queue(table)
				came := make(chan string, 1)
				stop := sqltest.Serve(t, func(rt *settle.Runtime) {
					handle(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
						return settle.Backoff{}.Outcome(d.Attempt, publishTx(ctx, next, tx, settle.Message{Body: d.Body}))
					}, settle.Options{})
					rt.Handle(next, func(_ context.Context, d *settle.Delivery) settle.Outcome {
						came <- string(d.Body)
						return settle.Ack()
					}, settle.Options{})
				})
				for _, body := range []string{"a", "b", "c", "d", "e"} { // the first may arrive before the consumer is idle
					sqltest.Publish(t, q, body)
					select {
					case got := <-came:
						assert.Equal(t, body, got)
					case <-time.After(sqltest.Deadline):
						require.Fail(t, "no consumer was woken for "+body)
					}
				}
				require.NoError(t, stop())
			})
		}
	})
}

func TestHandleTx_RollsBackAfterLostClaim(t *testing.T) {
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		sqltest.Publish(t, q, "a")
		settled := make(chan error, 10)
		started := make(chan struct{}, 10)
		proceed := make(chan struct{})
		next := make(chan struct{})
		rt := &settle.Runtime{Logger: sqltest.Quiet, Observer: observerFunc(func(s settle.Settled) { settled <- s.Err })}
		handle(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			out := write(ackIt)(ctx, tx, d)
			started <- struct{}{}
			if d.Attempt == 1 {
				<-proceed
			} else {
				<-next
			}
			return out
		}, settle.Options{Workers: 2})
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- rt.Run(ctx) }()
		<-started
		if sqltest.Leased(q.Table()) {
			sqltest.Exec(t, &db.db, "UPDATE jobs SET locked_until = NULL")
			q.Wake()
			<-started // a second worker has claimed the row
			close(proceed)
			require.ErrorIs(t, <-settled, settle.ErrLeaseLost)
			close(next)
			require.NoError(t, <-settled)
		} else {
			close(next)
			sqltest.Exec(t, &db.db, `SELECT pg_terminate_backend(pid, 5000) FROM pg_locks WHERE relation = 'ledger'::regclass AND pid <> pg_backend_pid()`)
			close(proceed)
			var lost error
			for range 2 { // in whatever order
				lost = errors.Join(lost, <-settled)
			}
			require.ErrorIs(t, lost, settle.ErrLeaseLost)
		}
		cancel()
		require.NoError(t, <-ran)
		want := []string{"a/2"}
		if _, rows := q.Table().Form.(sqlq.RowLock); rows { // it may be locked again before the attempt is counted
			want = append(want, "a/1")
		}
		assert.Contains(t, want, sqltest.One[string](t, &db.db, entries))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

type observerFunc func(settle.Settled)

func (f observerFunc) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }
func (f observerFunc) Settled(_ context.Context, s settle.Settled)                      { f(s) }
func (f observerFunc) Noticed(settle.Notice)                                            {}

// A lease is renewed while the handler has its transaction. The handler runs for two leases.
func TestALeaseIsRenewedDuringATransaction(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, handle register) {
		onFakeClock(t, func(t *testing.T, db *DB) {
			sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry text)")
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 2 * time.Second}))
			sqltest.Publish(t, q, "a")
			stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				if _, err := tx.Exec(ctx, "SELECT pg_sleep(4)"); err != nil {
					return settle.DeadLetter(err)
				}
				return write(ackIt)(ctx, tx, d)
			}, settle.Options{Workers: 2})
			sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
			require.NoError(t, stop())
			assert.Equal(t, "a/1", sqltest.One[string](t, &db.db, entries))
		})
	})
}

// A handler that outlives the drain deadline loses its transaction. Its row is released without
// using an attempt.
func TestHandleTx_DrainDeadlineRollsBack(t *testing.T) {
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		_ = sqltest.CheckDrainRollsBack(t, q, sharedTx(q, handle), settle.Options{}, func() {
			sqltest.Eventually(t, &db.db, "1 free", "SELECT attempt || CASE WHEN "+isHeld(q)+" THEN ' held' ELSE ' free' END FROM jobs")
		})
		assert.Empty(t, sqltest.One[string](t, &db.db, entries))
	})
}

// isHeld returns an SQL condition that is true while a consumer holds the row in jobs.
func isHeld(q *Queue) string {
	if sqltest.Leased(q.Table()) {
		return "locked_until IS NOT NULL"
	}
	return "EXISTS (SELECT FROM pg_stat_activity WHERE state = 'idle in transaction' AND pid IN (SELECT pid FROM pg_locks WHERE relation = 'ledger'::regclass))"
}

// A message that a handler publishes commits or rolls back with its transaction.
func TestPublishInTheHandlersTransaction(t *testing.T) {
	t.Parallel()
	eachTx(t, nil, func(t *testing.T, db *DB, q *Queue, handle register) {
		publish := func(ctx context.Context, tx pgx.Tx, msgs ...settle.Message) error {
			return publishTx(ctx, q, tx, msgs[0])
		}
		sqltest.CheckPublishInHandlerTx(t, q.Queue, publish, func(h func(context.Context, pgx.Tx, *settle.Delivery) settle.Outcome) func() error {
			return handle.serve(t, q, h, settle.Options{})
		})
	})
}

// A delivery beyond MaxAttempts is not handled, and its transaction must not stay open.
func TestHandleTx_ExhaustedDeliveryClosesTransaction(t *testing.T) {
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue, handle register) {
		sqltest.CheckAttemptLimitInTx(t, q.Queue, entries, func(o settle.Options) func() error {
			return handle.serve(t, q, write(ackIt), o)
		})
	})
}

// With AllowReadCommitted, handler transactions are READ COMMITTED, regardless of the database's default.
func TestTransactionsAreReadCommitted(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, handle register) {
		h := newHome(t, "postgres")
		db := openURL(t, withParam(h.url, "default_transaction_isolation", "serializable"), Options{AllowReadCommitted: true})
		levels := make(chan string, 1)
		for i, f := range forms() {
			q := newQueue(t, db, sqltest.In(sqlq.Standard(fmt.Sprint("jobs", i), "main"), f))
			sqltest.Publish(t, q, "a")
			stop := handle.serve(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				var level string
				if err := tx.QueryRow(ctx, "SHOW transaction_isolation").Scan(&level); err != nil {
					return settle.DeadLetter(err)
				}
				levels <- level
				return settle.Ack()
			}, settle.Options{})
			assert.Equal(t, "read committed", <-levels, "%T", f)
			require.NoError(t, stop())
		}
	})
}

func TestHandleTx_ValidatesRegistration(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{MaxConns: 6})
	q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{}))
	source, _ := engine.Transactional(q.Queue, engine.TxRules{}, nil, write(ackIt))
	assert.Equal(t, "BatchSize", sqltest.OpenError(t, source, settle.Registration{Batch: 2}).Setting)
	assert.Equal(t, "Workers", sqltest.OpenError(t, source, settle.Registration{Workers: 5}).Setting)
	first := sqltest.Open(t, source, settle.Registration{Workers: 4})
	e := sqltest.OpenError(t, source, settle.Registration{Workers: 1})
	assert.ErrorContains(t, e, "in addition to 4 for other queues")
	require.NoError(t, first.Close(t.Context()))
	sqltest.Open(t, source, settle.Registration{Workers: 1})

	var rt settle.Runtime
	HandleTx(&rt, q, nil, settle.Options{})
	var config *settle.ConfigError
	require.ErrorAs(t, rt.Run(t.Context()), &config)
	assert.Equal(t, "Handler", config.Setting)
}

// The only worker must continue with the next message, and Close must not wait for a connection.
func TestHandleTx_LostLeaseReleasesConnection(t *testing.T) {
	eachKind(t, func(t *testing.T, handle register) {
		admin := fresh(t, Options{})
		db, err := Open(admin.Pool().Config().ConnString(), Options{})
		require.NoError(t, err)
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Second}))
		sqltest.Publish(t, q, "a", "b")
		working := make(chan struct{}, 2)
		handled := make(chan string, 2)
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			handle(rt, q, func(ctx context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome {
				if string(d.Body) == "a" {
					working <- struct{}{}
					<-ctx.Done() // the renewal finds the lease lost
					return settle.Retry(context.Cause(ctx))
				}
				handled <- string(d.Body)
				return settle.Ack()
			}, settle.Options{Workers: 1})
		})
		<-working
		sqltest.Exec(t, &admin.db, "DELETE FROM jobs WHERE payload = 'a'")
		select {
		case body := <-handled:
			assert.Equal(t, "b", body)
		case <-time.After(deadline):
			assert.Fail(t, "the only worker is stuck")
		}
		require.NoError(t, stop())
		closed := make(chan error, 1)
		go func() { closed <- db.Close() }()
		select {
		case err := <-closed:
			require.NoError(t, err)
		case <-time.After(deadline):
			require.Fail(t, "a connection is still taken")
		}
	})
}

// The ack must reach the queue's table, not a table of the same name in another schema.
func TestHandleTx_IgnoresSearchPathSetByHandler(t *testing.T) {
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		other := sqltest.One[string](t, &db.db, "SELECT current_schema() || '_other'")
		sqltest.Exec(t, &db.db, "CREATE SCHEMA "+other)
		t.Cleanup(func() { sqltest.Exec(t, &db.db, "SET client_min_messages = error; DROP SCHEMA "+other+" CASCADE") })
		sqltest.Exec(t, &db.db, "CREATE TABLE "+other+".jobs (LIKE jobs INCLUDING ALL)")
		sqltest.Publish(t, q, "a", "b")
		sqltest.Exec(t, &db.db, "INSERT INTO "+other+".jobs OVERRIDING SYSTEM VALUE SELECT * FROM jobs")
		stop := handleTx(t, q, func(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
			if _, err := tx.Exec(ctx, "SET search_path = "+other); err != nil { // which outlives the transaction
				return settle.Retry(err)
			}
			return settle.Ack()
		}, settle.Options{Workers: 1})
		admin := openURL(t, db.Pool().Config().ConnString(), Options{})
		sqltest.Eventually(t, &admin.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Equal(t, 2, sqltest.One[int](t, &admin.db, "SELECT count(*) FROM "+other+".jobs"))
	})
}

func TestASessionClosesOverAnOpenTransaction(t *testing.T) {
	t.Parallel()
	for kind, transactional := range map[string]func(*Queue, txHandler) (settle.Source, settle.Handler){
		"pgx": func(q *Queue, h txHandler) (settle.Source, settle.Handler) {
			return engine.Transactional(q.Queue, engine.TxRules{}, nil, h)
		},
		"sql": func(q *Queue, h txHandler) (settle.Source, settle.Handler) { return transactionalSQL(q, bySQL(h)) },
	} {
		t.Run(kind, func(t *testing.T) {
			eachFormIn(t, nil, nil, func(t *testing.T, db *DB, q *Queue) {
				withLedger(t, db)
				sqltest.CloseWithOpenTx(t, q.Queue, func(then func(*settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
					return transactional(q, write(then))
				})
				assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM ledger"))
				require.Eventually(t, func() bool { return db.Pool().Stat().AcquiredConns() == 0 }, sqltest.Deadline, time.Millisecond, "a connection is left behind")
			})
		})
	}
}

// sharedTx adapts handle on q to the shared tests.
func sharedTx(q *Queue, handle register) sqltest.HandleInTx {
	return func(rt *settle.Runtime, h sqltest.TxHandler, o settle.Options) {
		handle(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			return h(ctx, Tx(tx), d)
		}, o)
	}
}
