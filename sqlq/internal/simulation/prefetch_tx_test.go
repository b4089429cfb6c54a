package simulation

import (
	"context"
	"database/sql"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file tests what claiming ahead adds for transactional handlers: a waiting row needs a connection and a
// transaction before it can start.

type farWork = func(ctx context.Context, n int, d *settle.Delivery) error

// A txConsumer adds the queue to an app. Its handlers call work, and then write an effect.
type txConsumer[Q queue] func(a *app.App[Q], work farWork, options []app.Option) Q

func txRouter[T any](work farWork, write func(ctx context.Context, tx T, n int) error) *job.TxRouter[T] {
	router := job.NewTxRouter[T]()
	for _, kind := range handledJobs {
		job.WorkTx(router, kind, func(ctx context.Context, tx T, n int, d *settle.Delivery) error {
			if err := work(ctx, n, d); err != nil {
				return err
			}
			return write(ctx, tx, n)
		})
	}
	return router
}

func postgresTx(a *app.App[*postgres.Queue], work farWork, options []app.Option) *postgres.Queue {
	router := txRouter(work, func(ctx context.Context, tx pgx.Tx, n int) error { return writeEffect(ctx, tx, n, handlerEffect) })
	return app.QueueTx(a, queueName, farWorkers, postgres.HandleTx, router.Handler(), options...)
}

func mysqlTx(a *app.App[*mysql.Queue], work farWork, options []app.Option) *mysql.Queue {
	router := txRouter(work, func(ctx context.Context, tx *sql.Tx, n int) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO effects VALUES (?, ?)", n, handlerEffect)
		return err
	})
	return app.QueueTx(a, queueName, farWorkers, mysql.HandleTx, router.Handler(), options...)
}

// eachHandler is like farPostgres, and runs the test with plain and with transactional handlers.
func eachHandler(t *testing.T, o postgres.Options, change func(*sqlq.Table), test func(*testing.T, *farQueue[*postgres.Queue])) {
	t.Parallel()
	t.Run("Handle", func(t *testing.T) { farPostgres(t, o, change, test) })
	t.Run("HandleTx", func(t *testing.T) {
		farPostgres(t, o, change, func(t *testing.T, f *farQueue[*postgres.Queue]) {
			f.inTx = true
			test(t, f)
			assert.Zero(t, f.count("SELECT count(*) - count(DISTINCT job) FROM effects"), "repeated effects")
		})
	})
}

func (f *farQueue[Q]) count(query string) int {
	return sqltest.One[int](f.t, f.open(false).Database(), query)
}

// assertEachJobCommitsOnce waits for the queue to be empty, and checks that no job has lost an attempt.
func (f *farQueue[Q]) assertEachJobCommitsOnce() {
	waitUntilEmpty(f.t, f.queue, time.Second)
	assert.Equal(f.t, len(f.rowIDs), f.count("SELECT count(*) FROM effects"))
	assert.Equal(f.t, len(f.rowIDs), f.count("SELECT count(DISTINCT job) FROM effects"))
	for _, r := range f.started() {
		assert.Equal(f.t, 1, r.attempt, "job %d", r.job)
	}
}

// claimAhead keeps rows waiting however long the handlers take.
func claimAhead(table *sqlq.Table) { table.ClaimAhead = farWorkers }

func TestPrefetch_TransactionalJobsWaitWithoutAConnection(t *testing.T) {
	farPostgres(t, postgres.Options{}, claimAhead, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		f.inTx = true
		f.configure = func(c *pgxpool.Config) { c.MaxConns = farWorkers + 2 } // the least that is allowed
		_, unblock := f.holdWaiting()
		f.awaitConnections(farWorkers)
		unblock()
		f.assertEachJobCommitsOnce()
	})
}

// farPool returns the pool of the first process.
func (f *farQueue[Q]) farPool() *pgxpool.Pool { return any(f.dbs[0]).(*postgres.DB).Pool() }

// awaitConnections waits until the first process uses n connections.
func (f *farQueue[Q]) awaitConnections(n int32) {
	require.Eventually(f.t, func() bool { return f.farPool().Stat().AcquiredConns() == n }, time.Second, roundTrip)
}

// The application takes every connection that the handlers return.
func TestPrefetch_ReleasesJobsThatGetNoConnection(t *testing.T) {
	farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		f.inTx = true
		waiting, unblock := f.holdWaiting()
		pool := f.farPool()
		exhausted, end := context.WithCancel(t.Context())
		var users sync.WaitGroup
		defer users.Wait()
		defer end()
		for range pool.Config().MaxConns {
			users.Go(func() {
				if conn, err := pool.Acquire(exhausted); assert.NoError(t, err) {
					<-exhausted.Done()
					conn.Release()
				}
			})
		}
		unblock()
		f.serve(1)
		time.Sleep(time.Second)
		for _, n := range waiting {
			assert.True(t, slices.ContainsFunc(f.started(), func(r run) bool { return r.job == n && r.process == 1 }), "job %d", n)
		}
		end()
		f.assertEachJobCommitsOnce()
	})
}

// A beginBreaker fails the first batch of each handler's transaction while sql is set.
type beginBreaker struct {
	sql    atomic.Value // the last statement of such a batch, or ""
	failed atomic.Int32
}

func (b *beginBreaker) TraceBatchStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	if all := data.Batch.QueuedQueries; len(all) == 0 || all[len(all)-1].SQL != b.sql.Load() {
		return ctx
	}
	b.failed.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}

func (*beginBreaker) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (*beginBreaker) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}
func (*beginBreaker) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}

func (*beginBreaker) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

// With ClaimAhead, no timer would release the jobs.
func TestPrefetch_ReleasesJobsWhoseTransactionCannotBegin(t *testing.T) {
	farPostgres(t, postgres.Options{}, claimAhead, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		var breaker beginBreaker
		f.inTx = true
		f.configure = func(c *pgxpool.Config) { c.ConnConfig.Tracer = &breaker }
		waiting, unblock := f.holdWaiting()
		breaker.sql.Store(f.dbs[0].Database().Dialect.HandlerSettings()[0].SQL)
		unblock()
		time.Sleep(time.Second)
		require.Positive(t, breaker.failed.Load())
		require.False(t, slices.ContainsFunc(waiting, f.hasStarted))
		assert.Contains(t, f.history.String(), "beginning a handler's transaction")
		f.serve(1)
		f.assertEachJobCommitsOnce()
	})
}

// Another process takes over a waiting job, as it would after the first had been suspended for a lease.
func TestPrefetch_FencesATransactionalJobThatIsLostWhileItWaits(t *testing.T) {
	farPostgres(t, postgres.Options{}, claimAhead, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		f.inTx = true
		waiting, unblock := f.holdWaiting()
		sqltest.Exec(t, f.open(false).Database(), "UPDATE jobs SET attempt = 1, locked_until = NULL WHERE id = "+f.rowIDs[waiting[0]])
		f.serve(1)
		time.Sleep(time.Second)
		require.True(t, f.hasStarted(waiting[0]))
		unblock()
		f.assertEachJobCommitsOnce()
		f.awaitConnections(0)
	})
}

func TestPrefetch_DoesNotStartATransactionalJobThatItsProcessCancels(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"delivered", "released"} {
		t.Run(name, func(t *testing.T) {
			farPostgres(t, postgres.Options{}, claimAhead, func(t *testing.T, f *farQueue[*postgres.Queue]) {
				f.inTx = true
				waiting, unblock := f.holdWaiting()
				require.NoError(t, f.consumed[0].Cancel(t.Context(), f.rowIDs[waiting[0]]))
				delete(f.rowIDs, waiting[0])
				time.AfterFunc(roundTrip, unblock)
				if name == "released" {
					sub := f.apps[0].Runtime.Subscriptions()[0]
					require.NoError(t, sub.Pause(t.Context()))
					sub.Resume()
				}
				f.assertEachJobCommitsOnce()
				assert.False(t, f.hasStarted(waiting[0]))
				f.awaitConnections(0)
			})
		})
	}
}

func TestPrefetch_RenewsTransactionalJobsThatWait(t *testing.T) {
	const lease = 2 * time.Second
	change := func(table *sqlq.Table) {
		claimAhead(table)
		table.Form = sqlq.Lease{For: lease}
	}
	farPostgres(t, postgres.Options{}, change, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		f.inTx = true
		waiting, unblock := f.holdWaiting()
		f.serve(1)
		time.Sleep(2 * lease)
		assert.False(t, slices.ContainsFunc(waiting, f.hasStarted))
		unblock()
		f.assertEachJobCommitsOnce()
	})
}

func TestPrefetch_ReleasesTransactionalJobsOnMySQL(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	farMySQL(t, nil, func(t *testing.T, f *farQueue[*mysql.Queue]) {
		f.inTx = true
		sqltest.Exec(t, f.open(false).Database(), "CREATE TABLE effects (job integer NOT NULL, name text NOT NULL)")
		f.blockAfterWarmUp(shortJob)
		f.enqueue(plannedJob, 0, warmUp+3*farWorkers)
		f.serve(0)
		f.awaitBlocked()
		assert.Positive(t, f.waiting())
		time.Sleep(time.Second)
		assert.Zero(t, f.waiting(), "behind slow jobs")
		f.assertEachJobCommitsOnce()
	})
}
