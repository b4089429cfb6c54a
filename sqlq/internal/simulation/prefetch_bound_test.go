package simulation

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file interrupts a process that has claimed as many rows ahead as it may. By default, that number follows
// samples of the workers' rate, which vary with the order of goroutines. These tests therefore set ClaimAhead to
// the default's bound. Both ways share the code that claims, keeps and releases the rows.

const (
	mostWaiting = 1024
	// refillAt is the number of missing rows at which a process at the bound claims again.
	refillAt    = 256
	boundedJobs = farWorkers + refillAt + mostWaiting + farWorkers
)

// atBound is a queue whose first process has a job for each worker, and mostWaiting more.
type atBound[Q queue] struct {
	*farQueue[Q]
	stop    func() // begins the shutdown of the first process
	unblock func() // lets its running jobs end
	leased  func() int
}

func reachBound[Q queue](f *farQueue[Q]) atBound[Q] {
	jobs := make([]int, boundedJobs)
	for n := range jobs {
		jobs[n] = n
	}
	ids, err := plannedJob.EnqueueMany(f.t.Context(), f.queue, jobs)
	require.NoError(f.t, err)
	for n, id := range ids {
		f.rowIDs[n] = id
	}
	db := f.open(false).Database()
	b := atBound[Q]{farQueue: f, leased: func() int {
		return sqltest.One[int](f.t, db, "SELECT count(*) FROM jobs WHERE processed_at IS NULL AND locked_until IS NOT NULL")
	}}
	blocked, unblock := context.WithCancel(f.t.Context())
	endOne := make(chan struct{})
	f.length = func(int) time.Duration {
		select {
		case <-endOne:
		case <-blocked.Done():
		}
		return 0
	}
	b.stop, b.unblock = f.serve(0), unblock
	f.awaitStarts(farWorkers)
	time.Sleep(time.Second)
	// A few missing rows are not worth a claim, so jobs end until the process fills up again.
	if missing := mostWaiting + farWorkers - b.leased(); missing > 0 {
		for range refillAt - missing {
			endOne <- struct{}{}
			time.Sleep(time.Microsecond)
		}
		time.Sleep(time.Second)
	}
	require.Equal(f.t, mostWaiting+farWorkers, b.leased())
	return b
}

// finish lets the second process empty the queue. It checks that no job has lost an attempt, and returns
// how often each has started.
func (b atBound[Q]) finish() map[int]int {
	b.unblock()
	b.serve(1)
	waitUntilEmpty(b.t, b.queue, time.Second)
	b.assertFirstAttempts()
	starts := map[int]int{}
	for _, r := range b.started() {
		starts[r.job]++
	}
	return starts
}

func (b atBound[Q]) assertFirstAttempts() {
	for _, r := range b.started() {
		require.Equal(b.t, 1, r.attempt, "job %d", r.job)
	}
}

func (b atBound[Q]) assertEachJobStartsOnce() {
	assert.Len(b.t, b.finish(), boundedJobs)
	assert.Len(b.t, b.started(), boundedJobs)
}

func (b atBound[Q]) kill() {
	b.cut.Store(true)
	b.stop()
	time.Sleep(time.Second)
	require.Equal(b.t, mostWaiting+farWorkers, b.leased(), "a killed process releases nothing")
	time.Sleep(30 * time.Second) // the lease
	assert.Len(b.t, b.finish(), boundedJobs)
	assert.Len(b.t, b.started(), boundedJobs+farWorkers, "only the running jobs start twice")
}

func (b atBound[Q]) pause() {
	before := len(b.started())
	paused := make(chan error)
	go func() { paused <- b.apps[0].Runtime.Subscriptions()[0].Pause(b.t.Context()) }()
	b.awaitRelease()
	b.unblock()
	require.NoError(b.t, <-paused)
	assert.Len(b.t, b.started(), before)
	b.assertEachJobStartsOnce()
}

func (b atBound[Q]) shutDown() {
	b.stop()
	b.awaitRelease()
	b.assertEachJobStartsOnce()
}

// awaitRelease waits until only the running jobs are leased.
func (b atBound[Q]) awaitRelease() {
	require.Eventually(b.t, func() bool { return b.leased() == farWorkers }, time.Second, roundTrip)
}

type resumer interface {
	Resume(context.Context, string) error
}

// cancel cancels every tenth waiting job, in the process that has claimed it. A cancelled row keeps the count of
// its claim, so the test resumes those jobs to see that they have all their attempts.
func (b atBound[Q]) cancel() {
	started := map[int]bool{}
	for _, r := range b.started() {
		started[r.job] = true
	}
	var cancelled []int
	var calls sync.WaitGroup
	for n := range boundedJobs {
		if n%10 == 0 && !started[n] && b.isLeased(n) {
			cancelled = append(cancelled, n)
			calls.Go(func() { assert.NoError(b.t, any(b.consumed[0]).(jobAdmin).Cancel(b.t.Context(), b.rowIDs[n])) })
		}
	}
	calls.Wait()
	require.NotEmpty(b.t, cancelled)
	starts := b.finish()
	assert.Len(b.t, b.started(), boundedJobs-len(cancelled))
	for _, n := range cancelled {
		require.Zero(b.t, starts[n], "starts of job %d", n)
		require.NoError(b.t, any(b.queue).(resumer).Resume(b.t.Context(), b.rowIDs[n]))
	}
	waitUntilEmpty(b.t, b.queue, time.Second)
	b.assertFirstAttempts()
	assert.Len(b.t, b.started(), boundedJobs)
}

func interruptions[Q queue]() map[string]func(atBound[Q]) {
	return map[string]func(atBound[Q]){
		"kill": atBound[Q].kill, "pause": atBound[Q].pause, "shutdown": atBound[Q].shutDown, "cancel": atBound[Q].cancel,
	}
}

func TestPrefetch_AtItsBoundSpendsNoAttemptOfWaitingJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	toBound := func(table *sqlq.Table) { table.ClaimAhead = mostWaiting }
	for name, interrupt := range interruptions[*postgres.Queue]() {
		t.Run("PostgreSQL/"+name, func(t *testing.T) {
			eachHandler(t, postgres.Options{}, toBound, func(_ *testing.T, f *farQueue[*postgres.Queue]) { interrupt(reachBound(f)) })
		})
	}
	for name, interrupt := range interruptions[*mysql.Queue]() {
		t.Run("MySQL/"+name, func(t *testing.T) {
			farMySQL(t, toBound, func(_ *testing.T, f *farQueue[*mysql.Queue]) { interrupt(reachBound(f)) })
		})
	}
}
