package simulation

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/postgres"
)

// Four handlers each hold a transaction for longer than the permits' lease, on a wrapped pool of four.
func TestFullPool_KeepsThePermitsOfALimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const jobs = 4
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		config := d.newConfig(clock, fakeclock.Fault{})
		config.MaxConns = jobs
		var counts connectionCounts
		counts.watch(config)
		db := wrap(t, config)
		client := app.New(wrap(t, d.newConfig(clock, fakeclock.Fault{})), app.Config{})
		q := client.EnqueueOnly(queueName)
		require.NoError(t, client.Control.SetLimit(t.Context(), control.NameOf(q), control.Limit{Concurrency: jobs}))
		hold := holdTransaction(db.Pool(), 20*time.Second)
		drain(t, q, jobs, newReplica(db, h, 0, func(ctx context.Context, n int) error {
			if err := hold(ctx, n); err != nil {
				return err
			}
			return context.Cause(ctx)
		}))
		assertRanOnce(t, h, jobs)
		assert.LessOrEqual(t, counts.dialed.Load(), int64(jobs+2))
	})
}

// occupy takes every connection of a pool for the given time.
func occupy(t *testing.T, pool *pgxpool.Pool, d time.Duration) (wait func()) {
	var requests sync.WaitGroup
	for range pool.Config().MaxConns {
		requests.Go(func() {
			assert.NoError(t, pool.AcquireFunc(t.Context(), func(*pgxpool.Conn) error { return sleep(t.Context(), d) }))
		})
	}
	return requests.Wait
}

func TestFullPool_LeavesTheProcessReady(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		config := d.newConfig(clock, fakeclock.Fault{})
		config.MaxConns = 4
		db := wrap(t, config)
		a := newReplica(db, h, 0, lasting(0))
		require.NoError(t, a.Control.SetLimit(t.Context(), control.NameOf(a.EnqueueOnly(queueName)), control.Limit{Rate: 50}))
		a.Runtime.Attention.After = time.Minute
		defer serve(t, a)()
		time.Sleep(10 * time.Second)
		defer occupy(t, db.Pool(), 2*time.Minute)()
		for range 110 {
			time.Sleep(time.Second)
			require.NoError(t, a.Runtime.Ready())
		}
		assert.Contains(t, fmt.Sprint(a.Runtime.Symptoms()), "The database is slow")
	})
}

// serve runs an app until stop is called.
func serve(t *testing.T, a *app.App[*postgres.Queue]) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	return func() {
		cancel()
		running.Wait()
	}
}

// lateService starts a service after the given time.
type lateService struct {
	settle.Service
	after time.Duration
}

func (s lateService) Serve(ctx context.Context, report func(error)) error {
	time.Sleep(s.after)
	return s.Service.Serve(ctx, report)
}

// The handlers fill the pool before the scheduler has started, and for longer than its StartTimeout.
func TestFullPool_EndsOnlyASchedulerThatRunsAlone(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		config := d.newConfig(clock, fakeclock.Fault{})
		config.MaxConns = 4
		db := wrap(t, config)
		wait := occupy(t, db.Pool(), 45*time.Second)
		time.Sleep(time.Second)
		require.ErrorIs(t, app.New(db, app.Config{}).Scheduler.Run(t.Context()), context.DeadlineExceeded)
		wait()

		const jobs = 4
		a := newReplica(db, h, 0, holdTransaction(db.Pool(), 45*time.Second))
		a.Runtime.Add(lateService{app.New(db, app.Config{Logger: h.logger(0)}).Scheduler, 2 * claimTime})
		client := wrap(t, d.newConfig(clock, fakeclock.Fault{}))
		drain(t, app.New(client, app.Config{}).EnqueueOnly(queueName), jobs, a)
		assertRanOnce(t, h, jobs)
	})
}
