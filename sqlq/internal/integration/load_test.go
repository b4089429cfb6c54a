package integration_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// These tests use real servers and a fake clock, which stands still during a query. The speed of the
// machine therefore affects neither counts nor times. A listening connection would stop that clock, so
// notifications are simulated.

// travel waits for half of a round trip of 2.5 ms on average.
func travel() { time.Sleep(time.Millisecond + rand.N(time.Millisecond/2)) }

// distantDB counts and delays the calls of a pool.
type distantDB struct {
	engine.DB
	calls *atomic.Int64
}

func (d distantDB) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	d.calls.Add(1)
	travel()
	defer travel()
	return d.DB.Query(ctx, text, args...)
}

func (d distantDB) Batch(ctx context.Context, steps []engine.Step) error {
	d.calls.Add(1)
	travel()
	defer travel()
	return d.DB.Batch(ctx, steps)
}

func (d distantDB) Conn(ctx context.Context) (engine.Conn, error) {
	d.calls.Add(2) // a transaction
	for range 4 {
		travel()
	}
	return d.DB.Conn(ctx)
}

// deployment is several processes that consume the same queues. It is also their database.Bell.
type deployment struct {
	t      *testing.T
	db     *engine.Database
	notify bool
	calls  atomic.Int64
	shared []*database.Shared
	queues [][]*engine.Queue // by process
	stops  []func() error

	polls   atomic.Int64 // the calls that poll a single queue
	crowded atomic.Int64 // the jobs that started while their queue ran another in the same process

	mu     sync.Mutex // guards the fields below
	waits  []time.Duration
	winner int // the process that started the last job
}

func (d *deployment) Hears() bool { return true }

func (d *deployment) Listen(_, _ string) func() { return func() {} }

func (d *deployment) Within(_, _, _ string) []engine.Step { return nil }

func (d *deployment) Ring(_, _, group string) {
	d.calls.Add(1)
	time.AfterFunc(2500*time.Microsecond, func() { d.deliver(group) })
}

func (d *deployment) deliver(group string) {
	for _, s := range d.shared {
		s.WakeIf(false, func(_, _, of string) bool { return of == group })
	}
}

// deploy starts processes with 8 workers per queue. A job takes 20 ms. It takes 200 ms if its key is
// "long", and 3 s if its key is "slow".
func deploy(t *testing.T, kind string, processes, queues int) *deployment {
	d := &deployment{t: t, db: open(t, kind), notify: kind == sqltest.Postgres}
	sqltest.Create(t, d.db, sqlq.Jobs("jobs", "q0"))
	for range processes {
		d.shared = append(d.shared, new(database.Shared))
	}
	for p, shared := range d.shared {
		if d.notify {
			shared.Bell = d
		}
		db := &engine.Database{
			Dialect: d.db.Dialect, Home: d.db.Home, Poll: 500 * time.Millisecond,
			DB: distantDB{pollCounter{d.db.DB, &d.polls}, &d.calls}, Durable: distantDB{d.db.Durable, &d.calls},
			Shared: func(context.Context) (*database.Shared, error) { return shared, nil },
		}
		d.queues = append(d.queues, nil)
		d.stops = append(d.stops, sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Attention.Disabled = true // it reads a few backlogs
			for i := range queues {
				table := sqlq.Jobs("jobs", fmt.Sprint("q", i))
				table.Form = sqlq.Lease{For: time.Hour} // by the server's clock
				q := engine.NewQueue(db, table)
				d.queues[p] = append(d.queues[p], q)
				rt.Handle(q, d.handler(p), settle.Options{Workers: 8})
			}
		}))
		time.Sleep(25 * time.Millisecond)
	}
	time.Sleep(time.Second)
	return d
}

func (d *deployment) handler(process int) settle.Handler {
	var running atomic.Int32
	return func(ctx context.Context, job *settle.Delivery) settle.Outcome {
		if running.Add(1) > 1 {
			d.crowded.Add(1)
		}
		defer running.Add(-1)
		sent, err := time.Parse(time.RFC3339Nano, string(job.Body))
		assert.NoError(d.t, err)
		d.mu.Lock()
		d.waits = append(d.waits, time.Since(sent))
		d.winner = process
		d.mu.Unlock()
		switch job.Key {
		case "long":
			ctxtime.Sleep(ctx, 180*time.Millisecond)
		case "slow":
			ctxtime.Sleep(ctx, 3*time.Second)
		}
		ctxtime.Sleep(ctx, 20*time.Millisecond)
		return settle.Ack()
	}
}

// producer returns the first queue of a process without consumers.
func (d *deployment) producer() *engine.Queue {
	shared := &database.Shared{Bell: d}
	return engine.NewQueue(&engine.Database{
		Dialect: d.db.Dialect, Home: d.db.Home, DB: d.db.DB, Durable: d.db.Durable,
		Shared: func(context.Context) (*database.Shared, error) { return shared, nil },
	}, d.queues[0][0].Table())
}

func timedJob(key string) settle.Message {
	return settle.Message{Key: key, Body: []byte(time.Now().Format(time.RFC3339Nano))}
}

func (d *deployment) publish(q *engine.Queue) {
	assert.NoError(d.t, q.Publish(d.t.Context(), timedJob("")))
}

func (d *deployment) publishInTx(q *engine.Queue) { d.commit(q, timedJob("")) }

// commit publishes jobs in a transaction.
func (d *deployment) commit(q *engine.Queue, jobs ...settle.Message) {
	d.calls.Add(1)
	assert.NoError(d.t, d.db.Transact(d.t.Context(), d.db.DB, func(tx engine.Execer) error {
		defer time.Sleep(4 * time.Millisecond)
		return q.PublishIn(d.t.Context(), tx, jobs...)
	}))
	if d.notify {
		travel()
		d.deliver(q.Table().GroupValue)
	}
}

// load publishes n jobs at 100 a second, from random processes to random queues.
func (d *deployment) load(n int, publish func(*deployment, *engine.Queue)) {
	random := rand.New(rand.NewPCG(1, 2))
	var publishing sync.WaitGroup
	for range n {
		time.Sleep(time.Duration(random.ExpFloat64() * float64(10*time.Millisecond)))
		queues := d.queues[random.IntN(len(d.queues))]
		q := queues[random.IntN(len(queues))]
		publishing.Go(func() { publish(d, q) })
	}
	publishing.Wait()
}

// started waits, and returns the sorted latencies of the jobs that have started since its last call.
func (d *deployment) started(wait time.Duration) []time.Duration {
	time.Sleep(wait)
	d.mu.Lock()
	defer d.mu.Unlock()
	waits := d.waits
	d.waits = nil
	slices.Sort(waits)
	return waits
}

func TestLoad_CostFollowsJobsNotProcesses(t *testing.T) {
	services.Extended(t)
	const warmUp, jobs = 80, 150
	for _, c := range []struct {
		name, kind string
		queues     int
		publish    func(*deployment, *engine.Queue)
	}{
		{"Publish", sqltest.Postgres, 1, (*deployment).publish},
		{"In(tx)", sqltest.Postgres, 1, (*deployment).publishInTx},
		{"ten queues", sqltest.Postgres, 10, (*deployment).publish},
		{"Publish", sqltest.MySQL, 1, (*deployment).publish},
	} {
		t.Run(c.kind+"/"+c.name, func(t *testing.T) {
			calls := make(map[int]int64)
			for _, processes := range []int{2, 20} {
				synctest.Test(t, func(t *testing.T) {
					d := deploy(t, c.kind, processes, c.queues)
					d.load(warmUp, c.publish)
					d.calls.Store(0)
					d.load(jobs, c.publish)
					calls[processes] = d.calls.Load()
					waits := d.started(time.Second)
					require.GreaterOrEqual(t, len(waits), warmUp+jobs)
					p50 := waits[len(waits)/2]
					assert.Less(t, p50, 50*time.Millisecond)
					t.Logf("%d processes: %.1f calls per job, p50 %v, max %v", processes, float64(calls[processes])/jobs, p50, slices.Max(waits))
				})
			}
			assert.LessOrEqual(t, calls[20], 2*calls[2])
		})
	}
}

func TestLoad_StandbyStrandsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const processes = 4
		d := deploy(t, sqltest.Postgres, processes, 1)
		q := d.producer()
		electWinner := func() {
			d.load(30, func(*deployment, *engine.Queue) { d.publish(q) })
			require.Len(t, d.started(700*time.Millisecond), 30)
		}

		electWinner()
		require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{timedJob("slow")}, 8*processes)...))
		assert.Len(t, d.started(time.Second), 8*processes, "a burst reaches all workers")
		time.Sleep(4 * time.Second)

		electWinner()
		require.NoError(t, d.stops[d.winner]())
		d.publish(q)
		assert.Len(t, d.started(time.Second), 1, "another process takes over")

		electWinner()
		require.NoError(t, d.stops[d.winner]())
		time.Sleep(time.Second)
		d.publish(q)
		assert.Len(t, d.started(50*time.Millisecond), 1, "a lone job starts immediately")
	})
}

func TestIdle_CostDoesNotGrowWithQueues(t *testing.T) {
	const queues = 30
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			synctest.Test(t, func(t *testing.T) {
				d := deploy(t, kind, 1, queues)
				require.NoError(t, d.queues[0][1].Publish(t.Context(), settle.Message{Delay: time.Hour}))
				d.publish(d.queues[0][2])
				require.Len(t, d.started(time.Second), 1)
				d.calls.Store(0)
				time.Sleep(time.Minute)
				polls := 120
				if d.notify {
					polls = 12
				}
				t.Log(d.calls.Load(), "calls")
				assert.Less(t, int(d.calls.Load()), polls+queues/2)

				sqltest.Exec(t, d.db, "UPDATE jobs SET processed_at = NULL")
				assert.Len(t, d.started(31*time.Second), 1, "the shared check finds a revived row")
			})
		})
	}
}
