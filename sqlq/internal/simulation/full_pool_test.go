package simulation

import (
	"context"
	"crypto/rand"
	"net"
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
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/postgres"
)

// Four handlers each hold a transaction for longer than the lease, on a wrapped pool of four. Their leases
// must be renewed on another connection, which is set up like those of the pool.
func TestFullPool_DoesNotStarveRenewals(t *testing.T) {
	services.Extended(t)
	const jobs = 4
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		var counts [2]connectionCounts
		var dbs []*postgres.DB
		var apps []*app.App[*postgres.Queue]
		for process := range counts {
			config := d.newConfig(clock, fakeclock.Fault{})
			config.MaxConns = jobs
			counts[process].watch(config)
			db := wrap(t, config)
			dbs = append(dbs, db)
			apps = append(apps, newReplica(db, h, process, holdTransaction(db.Pool(), 40*time.Second)))
		}
		client := wrap(t, d.newConfig(clock, fakeclock.Fault{}))
		drain(t, app.New(client, app.Config{}).EnqueueOnly(queueName), jobs, apps...)

		var commits []int
		require.NoError(t, client.Pool().QueryRow(t.Context(), "SELECT array_agg(job ORDER BY job) FROM effects").Scan(&commits))
		assert.Equal(t, []int{0, 1, 2, 3}, commits, "the jobs that have committed")
		assertRanOnce(t, h, jobs)
		assert.Greater(t, counts[0].dialed.Load(), dbs[0].Pool().Stat().NewConnsCount(), "a connection outside the pool")
		for process, db := range dbs {
			c := &counts[process]
			require.NoError(t, db.Close())
			db.Pool().Close()
			assert.Equal(t, c.dialed.Load(), c.before.Load(), "calls of BeforeConnect in process %d", process)
			assert.Equal(t, c.dialed.Load(), c.after.Load(), "calls of AfterConnect in process %d", process)
			assert.Equal(t, c.dialed.Load(), c.closed.Load(), "closed connections of process %d", process)
		}
	})
}

// holdTransaction returns work that writes an effect, and commits it after the given time.
func holdTransaction(pool *pgxpool.Pool, d time.Duration) func(context.Context, int) error {
	return func(ctx context.Context, n int) error {
		ctx = context.WithoutCancel(ctx) // like a handler that does not watch its context
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if err := writeEffect(ctx, tx, n, "own transaction"); err != nil {
				return err
			}
			return sleep(ctx, d)
		})
	}
}

// connectionCounts counts the connections that are made from a pool's configuration, and the calls of its hooks.
type connectionCounts struct{ dialed, closed, before, after atomic.Int64 }

func (c *connectionCounts) watch(config *pgxpool.Config) {
	config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error {
		c.before.Add(1)
		return nil
	}
	config.AfterConnect = func(context.Context, *pgx.Conn) error {
		c.after.Add(1)
		return nil
	}
	dial := config.ConnConfig.DialFunc
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &countedConn{Conn: conn, counts: c}, nil
	}
}

// A countedConn counts itself if it starts a session. pgx also dials to send a cancel request.
type countedConn struct {
	net.Conn
	counts  *connectionCounts
	session atomic.Bool
	closed  atomic.Bool
}

func (c *countedConn) Write(b []byte) (int, error) {
	const protocol3 = "\x00\x03" // follows the length of a startup message
	if b[0] == 0 && string(b[4:6]) == protocol3 && !c.session.Swap(true) {
		c.counts.dialed.Add(1)
	}
	return c.Conn.Write(b)
}

func (c *countedConn) Close() error {
	if c.session.Load() && !c.closed.Swap(true) {
		c.counts.closed.Add(1)
	}
	return c.Conn.Close()
}

// The application holds every connection when the jobs finish, and for longer than their lease.
func TestFullPool_DoesNotStarveAcks(t *testing.T) {
	services.Extended(t)
	const jobs = 4
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		config := d.newConfig(clock, fakeclock.Fault{})
		config.MaxConns = jobs
		busy := wrap(t, config)
		healthy := wrap(t, d.newConfig(clock, fakeclock.Fault{}))
		var requests sync.WaitGroup
		defer requests.Wait()
		for range jobs {
			requests.Go(func() {
				time.Sleep(2 * claimTime)
				assert.NoError(t, busy.Pool().AcquireFunc(t.Context(), func(*pgxpool.Conn) error { return sleep(t.Context(), time.Minute) }))
			})
		}
		work := lasting(5 * time.Second)
		drain(t, app.New(healthy, app.Config{}).EnqueueOnly(queueName), jobs, newReplica(busy, h, 0, work), newReplica(healthy, h, 1, work))
		assert.Less(t, clock.Now(), time.Minute, "the acks did not wait for the pool")
		assertRanOnce(t, h, jobs)
	})
}

// The pool is busy but moves, and a further connection hangs, as behind a pooler of the same size.
func TestFullPool_IsUsedIfNoOtherConnectionOpens(t *testing.T) {
	services.Extended(t)
	const size = 4
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		config := d.newConfig(clock, fakeclock.Fault{})
		config.MaxConns = size
		var open atomic.Int64
		config.BeforeConnect = func(ctx context.Context, _ *pgx.ConnConfig) error {
			if open.Add(1) <= size {
				return nil
			}
			open.Add(-1)
			return sleep(ctx, time.Hour)
		}
		config.BeforeClose = func(*pgx.Conn) { open.Add(-1) }
		busy := wrap(t, config)
		healthy := wrap(t, d.newConfig(clock, fakeclock.Fault{}))
		var requests sync.WaitGroup
		defer requests.Wait()
		for range 3 * size {
			requests.Go(func() {
				time.Sleep(2 * claimTime)
				for clock.Now() < 50*time.Second {
					assert.NoError(t, busy.Pool().AcquireFunc(t.Context(), func(*pgxpool.Conn) error { return sleep(t.Context(), 410*time.Millisecond) }))
				}
			})
		}
		work := lasting(40 * time.Second)
		drain(t, app.New(healthy, app.Config{}).EnqueueOnly(queueName), 1, newReplica(busy, h, 0, work), newReplica(healthy, h, 1, work))
		assertRanOnce(t, h, 1)
	})
}

// The check for cancellations waits for the pool when the connection of an advisory lock ends.
func TestFullPool_DoesNotDelayNoticeOfALostLock(t *testing.T) {
	services.Extended(t)
	const size, lostAt = 6, 3500 * time.Millisecond
	d := newDatabase(t, advisoryLock)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		config := d.newConfig(clock, fakeclock.Fault{})
		config.MaxConns = size
		name := rand.Text()
		config.ConnConfig.RuntimeParams["application_name"] = name
		busy := wrap(t, config)
		healthy := wrap(t, d.newConfig(clock, fakeclock.Fault{}))
		var requests sync.WaitGroup
		defer requests.Wait()
		for range size + 2 {
			requests.Go(func() {
				time.Sleep(lostAt - time.Second)
				assert.NoError(t, busy.Pool().AcquireFunc(t.Context(), func(*pgxpool.Conn) error { return sleep(t.Context(), 15*time.Second) }))
			})
		}
		requests.Go(func() {
			time.Sleep(lostAt)
			_, err := healthy.Pool().Exec(t.Context(), `SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
				WHERE application_name = $1 AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')`, name)
			assert.NoError(t, err)
		})
		var cancelledAt time.Duration
		a := app.New(busy, app.Config{Table: d.table, Logger: h.logger(0)})
		plannedJob.Work(a.Router, func(ctx context.Context, _ int, _ *settle.Delivery) error {
			if cancelledAt > 0 {
				return nil
			}
			defer func() { cancelledAt = clock.Now() }()
			return sleep(ctx, 20*time.Second)
		})
		a.Queue(queueName, 1)
		drain(t, app.New(healthy, app.Config{Table: d.table}).EnqueueOnly(queueName), 1, a)
		assert.InDelta(t, lostAt+time.Second, cancelledAt, float64(time.Second), "on the fake clock")
	})
}
