package simulation

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
)

// This file has the helpers of the tests that script one case instead of drawing it from a seed.

// A counted is a queue that reports its length.
type counted interface {
	Len(context.Context) (int, error)
}

// A queue is an app's queue on any database.
type queue interface {
	app.Queue
	counted
}

// claimTime is when the jobs of drain are due. The first app has then finished its start.
const claimTime = time.Second

// drain enqueues jobs, and runs the apps until the queue is empty. The first app claims all jobs, because
// the others start later.
func drain[Q queue](t *testing.T, q Q, jobs int, apps ...*app.App[Q]) {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for n := range jobs {
		_, err := plannedJob.Enqueue(ctx, q, n, job.Delay(claimTime))
		require.NoError(t, err)
	}
	for _, a := range apps {
		running.Go(func() { assert.NoError(t, a.Run(ctx)) })
		time.Sleep(2 * claimTime)
	}
	waitUntilEmpty(t, q, 2*time.Second)
}

// waitUntilEmpty polls a queue at the given interval, until it is empty.
func waitUntilEmpty(t *testing.T, q counted, interval time.Duration) {
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		remaining, err := q.Len(t.Context())
		assert.NoError(c, err)
		assert.Zero(c, remaining)
	}, 500*interval, interval)
}

// newReplica returns an app with the defaults and four workers. Its handler calls work, and records the run.
func newReplica[Q app.Queue](db app.DB[Q], h *history, process int, work func(ctx context.Context, n int) error) *app.App[Q] {
	a := app.New(db, app.Config{Logger: h.logger(process)})
	plannedJob.Work(a.Router, func(ctx context.Context, n int, d *settle.Delivery) error {
		r := run{job: n, process: process, attempt: d.Attempt, began: time.Since(h.start)}
		r.err = work(ctx, n)
		r.ended = time.Since(h.start)
		h.add(r)
		return r.err
	})
	a.Queue(queueName, 4)
	return a
}

// lasting returns work that takes the given time.
func lasting(d time.Duration) func(context.Context, int) error {
	return func(ctx context.Context, _ int) error { return sleep(ctx, d) }
}

// assertRanOnce checks that each job has run once, without an interruption.
func assertRanOnce(t *testing.T, h *history, jobs int) {
	t.Helper()
	for n := range jobs {
		runs := h.runsOf(n)
		if assert.Equal(t, 1, len(runs), "runs of job %d", n) {
			assert.NoError(t, runs[0].err, "job %d", n)
		}
	}
}
