package simulation

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file tests claiming ahead by default, in an app that reaches its database across a network.

const (
	roundTrip   = 2500 * time.Microsecond
	farWorkers  = 8
	shortJob    = 10 * time.Millisecond
	blockingJob = 7 * time.Second
	// warmUp is enough short jobs for a process to start claiming ahead.
	warmUp = 8 * farWorkers
)

var (
	onceJob    = job.Define[int]("once", job.MaxAttempts(1))
	patientJob = job.Define[int]("patient", job.MaxAttempts(5))
	futureJob  = job.Define[int]("future", job.MaxAttempts(1)) // no process handles it

	handledJobs = []*job.Type[int]{plannedJob, onceJob, patientJob}
)

// A farQueue is a queue whose jobs record their starts. The first process is far from the database.
type farQueue[Q queue] struct {
	t        *testing.T
	history  *history
	config   app.Config
	open     func(far bool) app.DB[Q]
	queue    Q
	length   func(n int) time.Duration // of the nth start; concurrent claims can reorder the jobs
	cut      *atomic.Bool              // disconnects the first process from the database
	fails    func(n int) bool          // whether the nth start fails; may be nil
	dbs      [2]app.DB[Q]              // by process
	apps     [2]*app.App[Q]            // by process
	consumed [2]Q                      // by process
	rowIDs   map[int]string            // by job

	inTx      bool                  // the handlers are transactional, and write to the table effects
	queueTx   txConsumer[Q]         // consumes the queue if inTx is set
	configure func(*pgxpool.Config) // changes the first process's pool on PostgreSQL; may be nil

	mu     sync.Mutex // guards starts
	starts []run
}

func newFarQueue[Q queue](t *testing.T, table sqlq.Table, open func(far bool) app.DB[Q]) *farQueue[Q] {
	f := &farQueue[Q]{t: t, history: newHistory(t), open: open, cut: new(atomic.Bool), rowIDs: map[int]string{}}
	f.config = app.Config{Table: table, Logger: f.history.logger(-1)}
	f.queue = app.New(open(false), f.config).EnqueueOnly(queueName)
	f.length = func(n int) time.Duration { return shortJob + time.Duration(n*7%5-2)*time.Millisecond }
	return f
}

// farPostgres runs a test on PostgreSQL. change may be nil.
func farPostgres(t *testing.T, o postgres.Options, change func(*sqlq.Table), test func(*testing.T, *farQueue[*postgres.Queue])) {
	t.Parallel()
	d := newDatabase(t, lease)
	d.table.Schema = d.name // it names the channel of notifications
	if change != nil {
		change(&d.table)
	}
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		var f *farQueue[*postgres.Queue]
		f = newFarQueue(t, d.table, func(far bool) app.DB[*postgres.Queue] {
			if !far {
				return wrapWith(t, d.newConfig(clock, fakeclock.Fault{}), o)
			}
			config := d.newConfig(clock, fakeclock.Fault{Kind: fakeclock.Slow, Until: time.Minute, Slowness: &fakeclock.Slowness{Delay: roundTrip}})
			dial := config.ConnConfig.DialFunc
			config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := dial(ctx, network, address)
				return cuttableConn{conn, f.cut}, err
			}
			if f.configure != nil {
				f.configure(config)
			}
			return wrapWith(t, config, o)
		})
		f.queueTx = postgresTx
		test(t, f)
	})
}

// farMySQL runs a test on MySQL. change may be nil.
func farMySQL(t *testing.T, change func(*sqlq.Table), test func(*testing.T, *farQueue[*mysql.Queue])) {
	d := newMySQL(t)
	table := sqlq.Jobs("jobs", "")
	if change != nil {
		change(&table)
	}
	fakeclock.Test(t, func(t *testing.T) {
		var f *farQueue[*mysql.Queue]
		f = newFarQueue(t, table, func(far bool) app.DB[*mysql.Queue] {
			d := d
			if far {
				d.through = func(c net.Conn) net.Conn { return cuttableConn{farConn{c}, f.cut} }
			}
			return d.open(t, fakeclock.Fault{})
		})
		f.queueTx = mysqlTx
		test(t, f)
	})
}

// A cuttableConn sends nothing once cut is set.
type cuttableConn struct {
	net.Conn
	cut *atomic.Bool
}

func (c cuttableConn) Write(request []byte) (int, error) {
	if c.cut.Load() {
		return 0, &net.OpError{Op: "write", Net: "tcp", Err: net.ErrClosed}
	}
	return c.Conn.Write(request)
}

// enqueue adds the jobs from one number up to another.
func (f *farQueue[Q]) enqueue(kind *job.Type[int], from, to int, options ...job.Option) {
	for n := from; n < to; n++ {
		id, err := kind.Enqueue(f.t.Context(), f.queue, n, options...)
		require.NoError(f.t, err)
		f.rowIDs[n] = id
	}
}

// serve runs a process until the test ends, or stop is called.
func (f *farQueue[Q]) serve(process int, options ...app.Option) (stop func()) {
	config := f.config
	config.Logger = f.history.logger(process)
	f.dbs[process] = f.open(process == 0)
	a := app.New(f.dbs[process], config)
	f.apps[process] = a
	work := func(ctx context.Context, n int, d *settle.Delivery) error {
		f.mu.Lock()
		f.starts = append(f.starts, run{job: n, process: process, attempt: d.Attempt, began: f.now()})
		nth := len(f.starts) - 1
		f.mu.Unlock()
		if err := sleep(ctx, f.length(nth)); err != nil || f.fails == nil || !f.fails(nth) {
			return err
		}
		return assert.AnError
	}
	if f.inTx {
		f.consumed[process] = f.queueTx(a, work, options)
	} else {
		for _, kind := range handledJobs {
			kind.Work(a.Router, work)
		}
		f.consumed[process] = a.Queue(queueName, farWorkers, options...)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := a.Run(ctx); process != 0 || !f.cut.Load() {
			assert.NoError(f.t, err)
		}
	})
	f.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return cancel
}

func (f *farQueue[Q]) now() time.Duration { return time.Since(f.history.start) }

func (f *farQueue[Q]) started() []run {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.starts
}

// awaitStarts returns the first n starts, within a millisecond of the last.
func (f *farQueue[Q]) awaitStarts(n int) []run {
	for ; f.now() < time.Minute; time.Sleep(time.Millisecond) {
		if starts := f.started(); len(starts) >= n {
			return starts[:n]
		}
	}
	require.FailNow(f.t, "too few jobs have started")
	return nil
}

// blockAfterWarmUp makes one job per worker slow, after those of the warm-up.
func (f *farQueue[Q]) blockAfterWarmUp(short time.Duration) {
	f.length = func(n int) time.Duration {
		if n >= warmUp && n < warmUp+farWorkers {
			return blockingJob
		}
		return short
	}
}

// awaitBlocked waits until the slow jobs have started, and the claims and acks before them have ended.
func (f *farQueue[Q]) awaitBlocked() {
	f.awaitStarts(warmUp + farWorkers)
	time.Sleep(8 * roundTrip)
}

func (f *farQueue[Q]) leased() int {
	depth, err := any(f.queue).(settle.DepthSource).Depth(f.t.Context(), "")
	require.NoError(f.t, err)
	return *depth.InWork
}

// waiting returns how many rows are leased in addition to one per worker.
func (f *farQueue[Q]) waiting() int { return f.leased() - farWorkers }

// holdWaiting returns the jobs that wait in the first process, behind jobs that run until unblock is called.
func (f *farQueue[Q]) holdWaiting() (jobs []int, unblock func()) {
	const last = warmUp + farWorkers
	blocked, unblock := context.WithTimeout(f.t.Context(), blockingJob)
	f.length = func(n int) time.Duration {
		if n >= warmUp && n < last {
			<-blocked.Done()
			return 0
		}
		return shortJob
	}
	f.enqueue(plannedJob, 0, last+farWorkers/2)
	f.serve(0)
	f.awaitStarts(1)
	require.ErrorIs(f.t, any(f.consumed[0]).(jobAdmin).Cancel(f.t.Context(), "1000000"), sqlq.ErrNotFound) // a first call reads the catalog
	f.awaitStarts(last)
	for n := range last + farWorkers/2 {
		if !f.hasStarted(n) {
			jobs = append(jobs, n)
		}
	}
	// The claim takes longer on a connection that is new, or has not prepared it.
	for end := f.now() + 10*roundTrip; slices.ContainsFunc(jobs, func(n int) bool { return !f.isLeased(n) }); time.Sleep(roundTrip / 5) {
		require.Less(f.t, f.now(), end, "jobs %v are not claimed ahead", jobs)
	}
	time.Sleep(roundTrip / 5) // until the process has the reply
	return jobs, unblock
}

func (f *farQueue[Q]) hasStarted(job int) bool {
	return slices.ContainsFunc(f.started(), func(r run) bool { return r.job == job })
}

// assertWorkersBusy checks the pace of a backlog against that of workers that are never idle.
func (f *farQueue[Q]) assertWorkersBusy(options ...app.Option) {
	const timed = 20 * farWorkers
	f.enqueue(plannedJob, 0, warmUp+timed+2*farWorkers, job.Key("import"))
	f.serve(0, options...)
	starts := f.awaitStarts(warmUp + timed + 1)
	share := float64(timed/farWorkers*shortJob) / float64(starts[warmUp+timed].began-starts[warmUp].began)
	f.t.Logf("%.2f of the ideal", share)
	assert.Greater(f.t, share, 0.9)
	waitUntilEmpty(f.t, f.queue, time.Second)
}

// A farConn delays each request by a round trip.
type farConn struct{ net.Conn }

func (c farConn) Write(request []byte) (int, error) {
	if len(request) > packetHeader && request[packetHeader] != comQuit {
		time.Sleep(roundTrip)
	}
	return c.Conn.Write(request)
}

func TestPrefetch_KeepsWorkersBusy(t *testing.T) {
	t.Parallel()
	t.Run("PostgreSQL", func(t *testing.T) {
		farPostgres(t, postgres.Options{}, nil, func(_ *testing.T, f *farQueue[*postgres.Queue]) { f.assertWorkersBusy() })
	})
	t.Run("fair", func(t *testing.T) {
		farPostgres(t, postgres.Options{}, nil, func(_ *testing.T, f *farQueue[*postgres.Queue]) { f.assertWorkersBusy(app.FairBy(control.ByKey)) })
	})
	t.Run("MySQL", func(t *testing.T) {
		farMySQL(t, nil, func(_ *testing.T, f *farQueue[*mysql.Queue]) { f.assertWorkersBusy() })
	})
}

func TestPrefetch_LeavesWaitingJobsToAnIdleReplica(t *testing.T) {
	t.Parallel()
	for notify, limit := range map[bool]time.Duration{true: 100 * time.Millisecond, false: 600 * time.Millisecond} {
		t.Run(fmt.Sprint("Notify ", notify), func(t *testing.T) {
			eachHandler(t, postgres.Options{Notify: notify}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
				const behind = farWorkers / 2
				f.blockAfterWarmUp(shortJob)
				f.enqueue(plannedJob, 0, warmUp+farWorkers+behind)
				f.serve(0)
				f.awaitBlocked()
				require.Equal(t, behind, f.waiting())
				f.serve(1)
				starts := f.awaitStarts(warmUp + farWorkers + behind)
				blocked := starts[warmUp+farWorkers-1].began
				for _, r := range starts[warmUp+farWorkers:] {
					assert.Equal(t, 1, r.process, "job %d", r.job)
					assert.Equal(t, 1, r.attempt, "job %d", r.job)
					assert.Less(t, r.began-blocked, limit, "job %d", r.job)
				}
			})
		})
	}
}

func TestPrefetch_HoldsRowsOnlyWhereItIsSafeAndUseful(t *testing.T) {
	t.Parallel()
	const last = warmUp + farWorkers // the first job behind the slow ones
	const window = 3 * farWorkers    // 20 ms of work, and the error of a sample
	type far = *farQueue[*postgres.Queue]
	for name, c := range map[string]struct {
		options settle.Options
		table   func(*sqlq.Table)
		short   time.Duration
		enqueue func(far) // the jobs up to last, and at least one more
		most    int       // waiting rows; if it is positive, some must wait
	}{
		"defaults":         {most: window},
		"small Prefetch":   {options: settle.Options{Prefetch: farWorkers + 2}, most: 2},
		"Prefetch Workers": {options: settle.Options{Prefetch: farWorkers}},
		"no MaxCrashes":    {options: settle.Options{MaxCrashes: app.Off}},
		"FIFO":             {table: func(table *sqlq.Table) { table.FIFO, table.Priority = true, "" }},
		"longer jobs":      {short: 80 * roundTrip}, // even if a sampled claim opens a connection
		"queue with one attempt, and a type with more": {options: settle.Options{MaxAttempts: 1}},
		"type with one attempt": {enqueue: func(f far) {
			f.enqueue(plannedJob, 0, last)
			f.enqueue(onceJob, last, last+farWorkers)
		}},
		"job with one attempt": {enqueue: func(f far) {
			f.enqueue(plannedJob, 0, last)
			f.enqueue(plannedJob, last, last+farWorkers, job.AttemptLimit(1))
		}},
		"type with one attempt, and an invalid limit of the job": {enqueue: func(f far) {
			f.enqueue(plannedJob, 0, last)
			f.enqueue(onceJob, last, last+farWorkers, job.Header("x-settle-attempt-limit", "many"))
		}},
		"unknown type": {enqueue: func(f far) {
			f.enqueue(plannedJob, 0, last)
			f.enqueue(futureJob, last, last+farWorkers)
			f.enqueue(plannedJob, last+farWorkers, last+farWorkers+1)
		}},
		"earlier job with one attempt": {most: window, enqueue: func(f far) {
			f.enqueue(onceJob, 0, 1)
			f.enqueue(plannedJob, 1, last+2*window)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			farPostgres(t, postgres.Options{}, c.table, func(t *testing.T, f far) {
				f.blockAfterWarmUp(max(c.short, shortJob))
				if c.enqueue != nil {
					c.enqueue(f)
				} else {
					f.enqueue(plannedJob, 0, last+2*window)
				}
				f.serve(0, app.With(c.options))
				f.awaitBlocked()
				waiting := f.waiting()
				assert.LessOrEqual(t, waiting, c.most)
				assert.GreaterOrEqual(t, waiting, min(c.most, 1))
				time.Sleep(100 * time.Millisecond)
				assert.Zero(t, f.waiting(), "behind slow jobs")
				assert.Equal(t, 1, f.awaitStarts(last + 1)[last].attempt)
			})
		})
	}
}

func TestPrefetch_LeavesAnExplicitClaimAheadAlone(t *testing.T) {
	eachHandler(t, postgres.Options{}, func(table *sqlq.Table) { table.ClaimAhead = 3 }, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		f.blockAfterWarmUp(shortJob)
		f.enqueue(plannedJob, 0, warmUp+3*farWorkers)
		f.serve(0)
		f.awaitBlocked()
		waiting := f.waiting()
		assert.Contains(t, []int{2, 3}, waiting, "a claim starts when half are missing")
		time.Sleep(time.Second)
		assert.Equal(t, waiting, f.waiting())
	})
}

// With handlers of a quarter of a round trip, a round per claim would leave the workers idle most of the time.
func TestPrefetch_SizesClaimsByTheRateOfJobs(t *testing.T) {
	t.Parallel()
	const before, short = 600, roundTrip / 4
	for name, c := range map[string]struct {
		options     settle.Options
		least, most int // waiting rows
	}{
		"defaults":          {least: 2 * farWorkers, most: int(20 * time.Millisecond / short * farWorkers * 3 / 2)},
		"explicit Prefetch": {options: settle.Options{Prefetch: 3 * farWorkers}, least: 1, most: 2 * farWorkers},
	} {
		t.Run(name, func(t *testing.T) {
			farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
				f.length = func(n int) time.Duration {
					if n >= before && n < before+farWorkers {
						return blockingJob
					}
					return short
				}
				f.enqueue(plannedJob, 0, before+500)
				f.serve(0, app.With(c.options))
				f.awaitStarts(before + farWorkers)
				time.Sleep(8 * roundTrip)
				waiting := f.waiting()
				assert.GreaterOrEqual(t, waiting, c.least)
				assert.LessOrEqual(t, waiting, c.most)
				time.Sleep(100 * time.Millisecond)
				assert.Zero(t, f.waiting(), "behind slow jobs")
			})
		})
	}
}

func TestPrefetch_ShutdownReleasesWaitingJobs(t *testing.T) {
	eachHandler(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		const jobs = warmUp + 2*farWorkers
		f.blockAfterWarmUp(shortJob)
		f.enqueue(plannedJob, 0, jobs)
		stop := f.serve(0)
		f.awaitBlocked()
		require.Positive(t, f.waiting())
		stop()
		time.Sleep(4 * roundTrip)
		assert.Zero(t, f.waiting())
		f.serve(1)
		for _, r := range f.awaitStarts(jobs) {
			assert.Equal(t, 1, r.attempt, "job %d", r.job)
		}
	})
}

func TestPrefetch_CrashSpendsNoAttemptOfWaitingJobs(t *testing.T) {
	eachHandler(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		const jobs = warmUp + 2*farWorkers
		f.blockAfterWarmUp(shortJob)
		f.enqueue(plannedJob, 0, jobs)
		stop := f.serve(0)
		f.awaitBlocked()
		require.Positive(t, f.waiting())
		f.cut.Store(true)
		stop()
		time.Sleep(31 * time.Second) // the lease
		f.serve(1)
		waitUntilEmpty(t, f.queue, time.Second)
		for _, r := range f.awaitStarts(jobs + farWorkers) { // the slow jobs start twice
			assert.Equal(t, 1, r.attempt, "job %d", r.job)
		}
	})
}

func TestPrefetch_LetsAnUrgentJobOvertakeTheBacklog(t *testing.T) {
	t.Parallel()
	const backlog = warmUp + 50*farWorkers // half a second of work
	fair := []app.Option{app.FairBy(control.ByKey)}
	for name, c := range map[string]struct {
		queue  []app.Option
		kind   *job.Type[int]
		job    job.Option
		within time.Duration
	}{
		"priority":              {nil, plannedJob, job.Priority(5), 3 * shortJob},
		"priority, one attempt": {nil, onceJob, job.Priority(5), 4 * shortJob},
		"tenant":                {fair, plannedJob, job.Key("small"), 400 * time.Millisecond},
		"tenant, one attempt":   {fair, onceJob, job.Key("small"), 400 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
				f.enqueue(plannedJob, 0, backlog, job.Key("import"))
				f.serve(0, c.queue...)
				f.awaitStarts(warmUp)
				f.enqueue(c.kind, backlog, backlog+1, c.job)
				time.Sleep(c.within)
				assert.True(t, f.hasStarted(backlog))
			})
		})
	}
}

// A crash at any moment finds no committed claim of such a job.
func (f *farQueue[Q]) assertOneAttemptJobsStayUnclaimed() {
	const last = warmUp + farWorkers
	f.blockAfterWarmUp(shortJob)
	f.enqueue(plannedJob, 0, last)
	f.enqueue(onceJob, last, last+farWorkers)
	f.serve(0)
	f.awaitStarts(warmUp - farWorkers)
	for end := f.now() + 10*shortJob; f.now() < end; time.Sleep(roundTrip / 2) {
		for n := last; n < last+farWorkers; n++ {
			require.False(f.t, f.isLeased(n), "job %d", n)
		}
	}
	for _, r := range f.awaitStarts(last + farWorkers) {
		assert.Equal(f.t, 1, r.attempt, "job %d", r.job)
	}
}

type jobAdmin interface {
	Get(context.Context, string) (sqlq.Info, error)
	Cancel(context.Context, string) error
}

func (f *farQueue[Q]) isLeased(job int) bool {
	info, err := any(f.queue).(jobAdmin).Get(f.t.Context(), f.rowIDs[job])
	require.NoError(f.t, err)
	return !info.LeasedUntil.IsZero()
}

func TestPrefetch_NeverCommitsAClaimOfAJobWithOneAttempt(t *testing.T) {
	t.Parallel()
	t.Run("PostgreSQL", func(t *testing.T) {
		farPostgres(t, postgres.Options{}, nil, func(_ *testing.T, f *farQueue[*postgres.Queue]) { f.assertOneAttemptJobsStayUnclaimed() })
	})
	t.Run("MySQL", func(t *testing.T) {
		farMySQL(t, nil, func(_ *testing.T, f *farQueue[*mysql.Queue]) { f.assertOneAttemptJobsStayUnclaimed() })
	})
}

func TestPrefetch_DoesNotStartAJobThatItsProcessCancels(t *testing.T) {
	t.Parallel()
	for name, blocked := range map[string]time.Duration{"delivered": 0, "released": time.Second} {
		t.Run(name, func(t *testing.T) {
			farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
				waiting, unblock := f.holdWaiting()
				require.NoError(t, f.consumed[0].Cancel(t.Context(), f.rowIDs[waiting[0]]))
				require.True(t, f.isLeased(waiting[1]), "the others are still waiting")
				time.Sleep(blocked)
				unblock()
				waitUntilEmpty(t, f.queue, time.Second)
				for i, n := range waiting {
					assert.Equal(t, i > 0, f.hasStarted(n), "job %d", n)
				}
			})
		})
	}
}

func TestPrefetch_DoesNotStartAJobThatExpiresWhileItWaits(t *testing.T) {
	farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		const expiring, lifetime = 1000, 5 * time.Millisecond
		f.length = func(int) time.Duration { return 2 * shortJob } // a waiting job outlives its lifetime
		f.enqueue(plannedJob, 0, 5*warmUp)
		f.serve(0)
		f.awaitStarts(warmUp)
		expiries := map[int]time.Duration{}
		for n := expiring; n < expiring+2*farWorkers; n++ {
			left := lifetime * time.Duration(2+n%5)
			expiries[n] = f.now() + left
			f.enqueue(plannedJob, n, n+1, job.Priority(5), job.Expires(left))
			time.Sleep(shortJob)
		}
		waitUntilEmpty(t, f.queue, time.Second)
		for _, r := range f.started() {
			if r.job >= expiring {
				assert.LessOrEqual(t, r.began, expiries[r.job]+roundTrip, "job %d", r.job) // the clocks agree within a query
			}
		}
	})
}

func TestPrefetch_PauseReleasesWaitingJobs(t *testing.T) {
	eachHandler(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		waiting, unblock := f.holdWaiting()
		time.AfterFunc(roundTrip, unblock)
		sub := f.apps[0].Runtime.Subscriptions()[0]
		require.NoError(t, sub.Pause(t.Context()))
		for _, n := range waiting {
			assert.NoError(t, f.queue.SetPriority(t.Context(), f.rowIDs[n], 1), "job %d is not in flight", n)
		}
		time.Sleep(time.Second)
		assert.False(t, slices.ContainsFunc(waiting, f.hasStarted))
		sub.Resume()
		for _, r := range f.awaitStarts(len(f.rowIDs)) {
			assert.Equal(t, 1, r.attempt, "job %d", r.job)
		}
	})
}

func TestPrefetch_OpenBreakerReleasesWaitingJobs(t *testing.T) {
	farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		f.fails = func(n int) bool { return n >= warmUp }
		f.enqueue(plannedJob, 0, 2*warmUp)
		f.serve(0, app.With(settle.Options{Breaker: settle.Breaker{After: 2}}))
		f.awaitStarts(warmUp + 1)
		time.Sleep(time.Second)
		assert.Less(t, len(f.started()), warmUp+2*farWorkers)
		assert.LessOrEqual(t, f.leased(), 2, "only those that were received as the breaker opened")
	})
}

func TestPrefetch_KeepsTheRate(t *testing.T) {
	farPostgres(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		const perSecond, jobs = 500, 3 * warmUp
		f.enqueue(plannedJob, 0, jobs)
		f.serve(0, app.With(settle.Options{Rate: settle.Rate{PerSecond: perSecond, Burst: farWorkers}}))
		starts := f.awaitStarts(jobs)
		for i := warmUp; i < jobs; i++ { // a second burst may be in a running Receive
			assert.GreaterOrEqual(t, starts[i].began-starts[i-warmUp].began, (warmUp-2*farWorkers)*time.Second/perSecond)
		}
	})
}

func TestPrefetch_KeepsASharedLimit(t *testing.T) {
	eachHandler(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		const limit, jobs = farWorkers - 2, 3 * warmUp
		f.length = func(int) time.Duration { return shortJob }
		f.enqueue(plannedJob, 0, jobs)
		name := f.queue.Place().ControlName()
		require.NoError(t, app.New(f.open(false), f.config).Control.SetLimit(t.Context(), name, control.Limit{Concurrency: limit}))
		f.serve(0)
		starts := f.awaitStarts(jobs)
		for i := limit; i < jobs; i++ {
			assert.GreaterOrEqual(t, starts[i].began-starts[i-limit].began, shortJob)
			assert.Equal(t, 1, starts[i].attempt)
		}
	})
}

// The jobs of a crashed process may crash the next one too.
func TestPrefetch_LeavesInterruptedJobsToIdleWorkers(t *testing.T) {
	eachHandler(t, postgres.Options{}, nil, func(t *testing.T, f *farQueue[*postgres.Queue]) {
		const last = warmUp + farWorkers
		f.blockAfterWarmUp(shortJob)
		f.enqueue(plannedJob, 0, last+farWorkers)
		sqltest.Exec(t, f.open(false).Database(), "UPDATE jobs SET attempt = 2, locked_until = created_at WHERE id >= "+f.rowIDs[last])
		f.serve(0)
		f.awaitBlocked()
		assert.Zero(t, f.waiting())
		assert.Equal(t, 1, f.awaitStarts(last + 1)[last].attempt)
	})
}
