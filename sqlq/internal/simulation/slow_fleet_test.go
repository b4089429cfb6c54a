package simulation

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file runs a small fleet on a server that is slow for a minute: four replicas with three queues, ten
// jobs a second, and six jobs that last for most of the minute. The history checker has the same fault on MySQL,
// whose lock waits do not follow the fake clock.

const (
	fleetSize    = 4
	fleetWorkers = 8 // per queue and replica
	longJobs     = 6
	jobInterval  = 100 * time.Millisecond
	slowFrom     = 4 * time.Second
	slowUntil    = slowFrom + time.Minute
	// guidePool is the pool size of docs/production.md.
	guidePool = 3
)

var fleetQueues = []string{"emails", "images", "reports"}

// A fleet is the set-up of one run.
type fleet struct {
	slowness *fakeclock.Slowness
	limit    control.Limit // of the first queue
}

// A fleetResult is what happened while the server was slow.
type fleetResult struct {
	enqueued, finished [3]int // per queue
	problems           string // of the first replica, at the end
}

// pace returns the share of a queue's new jobs that have finished.
func (r fleetResult) pace(queue int) float64 {
	return float64(r.finished[queue]) / float64(r.enqueued[queue])
}

// runFleet checks that every replica stays ready, and that every job runs once without an interruption.
func runFleet(t *testing.T, f fleet, open func(fakeclock.Fault) *postgres.DB) (result fleetResult) {
	h := newHistory(t)
	client := app.New(open(fakeclock.Fault{}), app.Config{Logger: h.logger(-1)})
	var queues []*postgres.Queue
	for _, name := range fleetQueues {
		queues = append(queues, client.EnqueueOnly(name))
	}
	if f.limit != (control.Limit{}) {
		require.NoError(t, client.Control.SetLimit(t.Context(), control.NameOf(queues[0]), f.limit))
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var finished [3]atomic.Int64
	var replicas []*app.App[*postgres.Queue]
	for process := range fleetSize {
		a := app.New(open(fakeclock.Fault{Kind: fakeclock.Slow, From: slowFrom, Until: slowUntil, Slowness: f.slowness}), app.Config{Logger: h.logger(process)})
		a.Runtime.Attention.After = 30 * time.Second
		plannedJob.Work(a.Router, func(ctx context.Context, n int, d *settle.Delivery) error {
			r := run{job: n, process: process, attempt: d.Attempt, began: time.Since(h.start)}
			length := 50 * time.Millisecond
			if n < longJobs {
				length = 55 * time.Second
			}
			r.err = sleep(ctx, length)
			r.ended = time.Since(h.start)
			h.add(r)
			if r.ended >= slowFrom && r.ended < slowUntil {
				finished[n%len(queues)].Add(1)
			}
			return r.err
		})
		for _, name := range fleetQueues {
			a.Queue(name, fleetWorkers)
		}
		replicas = append(replicas, a)
		running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	}
	time.Sleep(slowFrom / 2)
	jobs := 0
	for ; time.Since(h.start) < slowUntil; jobs++ {
		_, err := plannedJob.Enqueue(ctx, queues[jobs%len(queues)], jobs)
		require.NoError(t, err)
		if time.Since(h.start) >= slowFrom {
			result.enqueued[jobs%len(queues)]++
		}
		for process, a := range replicas {
			require.NoError(t, a.Runtime.Ready(), "process %d", process)
		}
		time.Sleep(jobInterval)
	}
	for _, s := range replicas[0].Runtime.Symptoms() {
		result.problems += fmt.Sprintln(s.Text)
	}
	for i, q := range queues {
		result.finished[i] = int(finished[i].Load())
		waitUntilEmpty(t, q, time.Second)
	}
	assertRanOnce(t, h, jobs)
	t.Logf("finished %v of %v, with %d cancel requests", result.finished, result.enqueued, f.slowness.Cancels())
	return result
}

// run runs a fleet with wrapped pools of the given size.
func (f fleet) run(t *testing.T, size int32, check func(*testing.T, fleetResult)) {
	t.Parallel()
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		check(t, runFleet(t, f, func(fault fakeclock.Fault) *postgres.DB {
			config := d.newConfig(clock, fault)
			config.MaxConns = size
			return wrap(t, config)
		}))
	})
}

func TestSlowServer_RepeatsNoJob(t *testing.T) {
	f := fleet{slowness: &fakeclock.Slowness{Delay: slowStatement}}
	f.run(t, guidePool, func(t *testing.T, r fleetResult) { assert.Contains(t, r.problems, "The database is slow") })
}

func TestSlowServer_AdvancesAQueueWithASharedLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		name  string
		limit control.Limit
		delay time.Duration
		pace  float64
	}{
		{"rate", control.Limit{Rate: 50}, time.Second, 0.45},
		{"concurrency", control.Limit{Concurrency: 20}, time.Second, 0.5},
		{"concurrency", control.Limit{Concurrency: 20}, slowStatement, 0.1},
	} {
		t.Run(fmt.Sprint(c.name, "/", c.delay), func(t *testing.T) {
			f := fleet{slowness: &fakeclock.Slowness{Delay: c.delay}, limit: c.limit}
			f.run(t, guidePool, func(t *testing.T, r fleetResult) { assert.Greater(t, r.pace(0), c.pace) })
		})
	}
}

func TestSlowServer_GetsNoCancelRequestsAtItsCapacity(t *testing.T) {
	services.Extended(t)
	f := fleet{slowness: &fakeclock.Slowness{PerSecond: 30}}
	f.run(t, 16, func(t *testing.T, _ fleetResult) { assert.Zero(t, f.slowness.Cancels()) })
}
