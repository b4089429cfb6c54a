package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// ledger returns a queue, and creates a table ledger for its handlers to write to.
func ledger(t testing.TB, o Options, lease time.Duration) (*DB, *Queue) {
	db := openFile(t, o)
	q := newQueue(t, db, leased(lease))
	sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry TEXT)")
	return db, q
}

type txHandler = func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome

// write returns a handler that inserts "body/attempt" into the ledger and returns outcome(d).
func write(outcome func(d *settle.Delivery) settle.Outcome) txHandler {
	return func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.ExecContext(ctx, "INSERT INTO ledger VALUES (?)", fmt.Sprintf("%s/%d", d.Body, d.Attempt)); err != nil {
			return settle.Retry(err)
		}
		return outcome(d)
	}
}

// longLease and longTimeout are for transactional handlers that must not reach either limit, however
// slow the machine is. A Timeout must be less than half the lease.
const (
	longLease   = time.Hour
	longTimeout = 20 * time.Minute
)

func handleTx(t testing.TB, q *Queue, h txHandler, o settle.Options) (stop func() error) {
	if o.Timeout == 0 {
		o.Timeout = longTimeout
	}
	return sqltest.Serve(t, func(rt *settle.Runtime) { HandleTx(rt, q, h, o) })
}

const entries = "SELECT coalesce(group_concat(entry), '') FROM ledger"

// An ack commits the handler's writes together with the settlement. Every other outcome rolls them
// back and is still applied.
func TestTransactionalOutcomes(t *testing.T) {
	t.Parallel()
	boom := errors.New("boom")
	for _, c := range []struct {
		name    string
		outcome func(d *settle.Delivery) settle.Outcome
		entries string
		jobs    string
	}{
		{"ack", func(*settle.Delivery) settle.Outcome { return settle.Ack() }, "a/1", ""},
		{"drop", func(*settle.Delivery) settle.Outcome { return settle.Drop(boom) }, "", ""},
		{"dead-letter", func(*settle.Delivery) settle.Outcome { return settle.DeadLetter(boom) }, "", "main.dead 2 boom"},
		{"retry, then ack", func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				return settle.Retry(boom)
			}
			return settle.Ack()
		}, "a/2", ""},
		{"a delayed retry, then ack", func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				return settle.RetryAfter(10*time.Millisecond, boom)
			}
			return settle.Ack()
		}, "a/2", ""},
		{"retries up to the cap", func(*settle.Delivery) settle.Outcome { return settle.Retry(boom) }, "", "main.dead 4 boom"},
		{"a panic, then ack", func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				panic("boom")
			}
			return settle.Ack()
		}, "a/2", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			db, q := ledger(t, Options{}, longLease)
			sqltest.Publish(t, q, "a")
			stop := handleTx(t, q, write(c.outcome), settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs WHERE queue = 'main'")
			require.NoError(t, stop())
			assert.Equal(t, c.entries, sqltest.One[string](t, &db.db, entries))
			assert.Equal(t, c.jobs, sqltest.One[string](t, &db.db, "SELECT coalesce(group_concat(queue || ' ' || attempt || ' ' || cause), '') FROM jobs"))
		})
	}
}

// txConsumer opens a transactional consumer that the test drives itself.
func txConsumer(t testing.TB, q *Queue, r settle.Registration) settle.Consumer {
	t.Helper()
	return sqltest.Open(t, txSource(q), r)
}

// txSource is the source that HandleTx registers.
func txSource(q *Queue) settle.Source {
	var source settle.Source
	source, _ = transactional(q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() })
	return source
}

// A handler that outlives its lease is rolled back, although its open transaction kept other
// consumers from claiming the row.
func TestAHandlerThatOutlivesItsLeaseIsUndone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, q := ledger(t, Options{}, 200*time.Millisecond)
		sqltest.Publish(t, q, "a")
		done := make(chan error, 10)
		observer := observerFunc(func(s settle.Settled) { done <- s.Err })
		rt := &settle.Runtime{Logger: sqltest.Quiet, Observer: observer}
		HandleTx(rt, q, write(func(d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				time.Sleep(300 * time.Millisecond) // ignores its context
			}
			return settle.Ack()
		}), settle.Options{Timeout: 50 * time.Millisecond})
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- rt.Run(ctx) }()
		require.ErrorIs(t, <-done, settle.ErrLeaseLost)
		require.NoError(t, <-done, "the redelivery must be acked")
		cancel()
		require.NoError(t, <-ran)
		assert.Equal(t, "a/2", sqltest.One[string](t, &db.db, entries))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

type observerFunc func(settle.Settled)

func (f observerFunc) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }
func (f observerFunc) Settled(_ context.Context, s settle.Settled)                      { f(s) }
func (f observerFunc) Noticed(settle.Notice)                                            {}

// A failed commit rolls back the handler's writes. The message must be redelivered, not acked by a
// second try.
func TestACommitThatFailsBringsTheMessageAgain(t *testing.T) {
	t.Parallel()
	db, q := ledger(t, Options{}, longLease)
	sqltest.Exec(t, &db.db, "CREATE TABLE parent (id INTEGER PRIMARY KEY)")
	sqltest.Exec(t, &db.db, "CREATE TABLE child (id INTEGER REFERENCES parent DEFERRABLE INITIALLY DEFERRED)")
	sqltest.Publish(t, q, "a")
	results := make(chan error, 10)
	rt := &settle.Runtime{Logger: sqltest.Quiet, Observer: observerFunc(func(s settle.Settled) { results <- s.Err })}
	HandleTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 { // the foreign key is checked at commit
			for _, query := range []string{"PRAGMA defer_foreign_keys = ON", "INSERT INTO child VALUES (99)"} {
				if _, err := tx.ExecContext(ctx, query); err != nil {
					return settle.DeadLetter(err)
				}
			}
		}
		return write(func(*settle.Delivery) settle.Outcome { return settle.Ack() })(ctx, tx, d)
	}, settle.Options{Timeout: longTimeout})
	pool := db.pool
	_, err := pool.Exec("PRAGMA foreign_keys = ON")
	require.NoError(t, err)
	pool.SetMaxOpenConns(1) // the one connection that checks foreign keys
	ctx, cancel := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- rt.Run(ctx) }()
	err = <-results
	require.ErrorContains(t, err, "will be redelivered")
	require.True(t, settle.IsPermanent(err), "the runtime must not ask for this ack once more: %v", err)
	require.NoError(t, <-results)
	cancel()
	require.NoError(t, <-ran)
	assert.Equal(t, "a/2", sqltest.One[string](t, &db.db, entries))
	assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM child"))
}

// If a handler commits or rolls back by itself, its outcome is applied separately.
func TestAHandlerThatEndsItsTransactionItself(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"commit", "rollback"} {
		t.Run(end, func(t *testing.T) {
			db, q := ledger(t, Options{}, longLease)
			sqltest.Publish(t, q, "a")
			stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				out := write(func(*settle.Delivery) settle.Outcome { return settle.Ack() })(ctx, tx, d)
				if end == "commit" {
					_ = tx.Commit()
				} else {
					_ = tx.Rollback()
				}
				return out
			}, settle.Options{})
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
			require.NoError(t, stop())
			assert.Equal(t, map[string]string{"commit": "a/1", "rollback": ""}[end], sqltest.One[string](t, &db.db, entries))
		})
	}
}

func TestTransactionalRegistrationsThatAreRefused(t *testing.T) {
	t.Parallel()
	_, q := ledger(t, Options{}, time.Second)
	for _, c := range []struct {
		r       settle.Registration
		setting string
	}{
		{settle.Registration{}, "Timeout"},
		{settle.Registration{Timeout: 500 * time.Millisecond}, "Timeout"},
		{settle.Registration{Timeout: time.Hour}, "Timeout"},
		{settle.Registration{Timeout: 100 * time.Millisecond, Workers: 2}, "Workers"},
		{settle.Registration{Timeout: 100 * time.Millisecond, Batch: 2}, "BatchSize"},
	} {
		assert.Equal(t, c.setting, sqltest.OpenError(t, txSource(q), c.r).Setting)
	}
	sqltest.Open(t, txSource(q), settle.Registration{Timeout: 499 * time.Millisecond})

	var rt settle.Runtime
	HandleTx(&rt, q, nil, settle.Options{Timeout: 100 * time.Millisecond})
	var config *settle.ConfigError
	require.ErrorAs(t, rt.Run(t.Context()), &config)
	assert.Equal(t, "Handler", config.Setting)
}

// A late settlement arrives while another handler's transaction is open. Waiting would block the
// runtime from settling that transaction, so the settlement fails and can be repeated.
func TestASettlementBesideAnOpenTransactionDoesNotWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, q := ledger(t, Options{}, 300*time.Millisecond)
		sqltest.Publish(t, q, "a")
		lost := make(chan settle.Notice, 10)
		c := txConsumer(t, q, settle.Registration{Timeout: 100 * time.Millisecond, Notify: func(n settle.Notice) { lost <- n }})
		assert.Equal(t, 1, c.Traits().Prefetch, "one at a time")
		late := sqltest.Receive(t, c, 1)[0]
		for n := range lost {
			if n.Kind == settle.NoticeLeaseLost {
				break // its transaction has been rolled back too
			}
		}
		again := sqltest.Receive(t, c, 1)[0]
		require.ErrorContains(t, sqltest.Settle(c, late, retry), "transaction is open")
		require.NoError(t, sqltest.Settle(c, again, ack))
		require.ErrorIs(t, sqltest.Settle(c, late, retry), settle.ErrLeaseLost)
	})
}

// A row whose settlement is rejected in a handler's transaction is rolled back and deferred. The
// next row is delivered immediately.
func TestARefusedSettlementInATransaction(t *testing.T) {
	t.Parallel()
	for _, verdict := range []settle.Verdict{ack, retry} {
		db, q := ledger(t, Options{}, time.Minute)
		sqltest.Exec(t, &db.db, "CREATE TRIGGER del BEFORE DELETE ON jobs WHEN OLD.payload = 'bad' BEGIN SELECT RAISE(ABORT, 'no'); END")
		sqltest.Exec(t, &db.db, "CREATE TRIGGER upd BEFORE UPDATE OF cause ON jobs BEGIN SELECT RAISE(ABORT, 'no'); END")
		sqltest.Publish(t, q, "bad", "good")
		c := txConsumer(t, q, settle.Registration{Timeout: time.Second, MaxParked: 10})
		var refused *settle.RefusedError
		require.ErrorAs(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], verdict), &refused)
		assert.True(t, refused.PutOff)
		assert.Equal(t, []string{"good"}, sqltest.Drain(t, c, 1))
		assert.Equal(t, "1 free", sqltest.One[string](t, &db.db, "SELECT attempt || iif(locked_until IS NULL, ' free', ' held') FROM jobs"), "the row must keep its attempt and lose its lease")
	}
}

// A handler that runs past the drain deadline is rolled back. Its row is released without using an
// attempt.
func TestHandleTx_DrainTimeoutRollsBack(t *testing.T) {
	t.Parallel()
	db, q := ledger(t, Options{}, longLease)
	err := sqltest.CheckDrainRollsBack(t, q, sharedTx(q), settle.Options{Timeout: longTimeout}, func() {})
	require.ErrorIs(t, err, sql.ErrTxDone)
	assert.Empty(t, sqltest.One[string](t, &db.db, entries))
	assert.Equal(t, "1 free", sqltest.One[string](t, &db.db, "SELECT attempt || iif(locked_until IS NULL, ' free', ' held') FROM jobs"))
}

func TestPublishInTheHandlersTransaction(t *testing.T) {
	t.Parallel()
	_, q := ledger(t, Options{}, longLease)
	publish := func(ctx context.Context, tx *sql.Tx, msgs ...settle.Message) error {
		return q.In(tx).Publish(ctx, msgs...)
	}
	sqltest.CheckPublishInHandlerTx(t, q.Queue, publish, func(h func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome) func() error {
		return handleTx(t, q, h, settle.Options{})
	})
}

// A row past MaxAttempts is dead-lettered without a handler call, and its transaction does not stay
// open.
func TestHandleTx_SkipsRowPastMaxAttempts(t *testing.T) {
	t.Parallel()
	_, q := ledger(t, Options{}, longLease)
	sqltest.CheckAttemptLimitInTx(t, q.Queue, entries, func(o settle.Options) func() error {
		return handleTx(t, q, write(func(*settle.Delivery) settle.Outcome { return settle.Ack() }), o)
	})
}

// A wrapped pool begins deferred transactions. The handler's transaction takes the write lock
// before it reads, so that it cannot fail to upgrade later.
func TestTransactionsOfAWrappedDatabase(t *testing.T) {
	t.Parallel()
	inner := openFile(t, Options{BusyTimeout: 20 * time.Millisecond})
	newQueue(t, inner, leased(time.Minute))
	pool, err := sql.Open("sqlite", "file:"+sqltest.One[string](t, &inner.db, "SELECT file FROM pragma_database_list")+"?_pragma=busy_timeout(1000)")
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	q := db.Queue(leased(time.Minute))
	sqltest.Publish(t, q, "a")
	c := txConsumer(t, q, settle.Registration{Timeout: time.Second})
	d := sqltest.Receive(t, c, 1)[0]
	_, err = inner.db.DB.Exec(context.Background(), "DELETE FROM jobs WHERE 0") // through a pool that waits 100 ms at a time
	require.Error(t, err, "the handler's transaction must hold the write lock")
	require.NoError(t, sqltest.Settle(c, d, ack))
}

func TestASessionClosesOverAnOpenTransaction(t *testing.T) {
	t.Parallel()
	db, q := ledger(t, Options{}, time.Hour)
	sqltest.CloseWithOpenTx(t, q.Queue, func(then func(*settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
		return transactional(q, write(then))
	})
	assert.Empty(t, sqltest.One[string](t, &db.db, entries))
	require.Eventually(t, func() bool { return db.pool.Stats().InUse == 0 }, deadline, time.Millisecond, "a connection is left behind")
}

// sharedTx adapts HandleTx on q to the shared tests.
func sharedTx(q *Queue) sqltest.HandleInTx {
	return func(rt *settle.Runtime, h sqltest.TxHandler, o settle.Options) {
		HandleTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			return h(ctx, Tx(tx), d)
		}, o)
	}
}
