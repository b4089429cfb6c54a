package simulation

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file plans and enqueues the jobs that arrive while the apps run.

const (
	// firstIdleSeed is the first seed that may choose Notify or arrivals. The seeds below it reproduce
	// cases that need neither.
	firstIdleSeed = 1 << 32
	// arrivalGap is the least time between two arrivals. It exceeds the default of NotifyEvery, within which
	// a second transaction gets no notification of its own.
	arrivalGap = 20 * time.Millisecond
)

// addIdleChoices adds Notify, arrivals or both to a scenario.
func (s *scenario) addIdleChoices(r *rand.Rand) {
	s.notify = oneOf(r, false, true, true)
	s.idle = !s.notify || oneOf(r, false, true, true, true)
	if s.notify {
		s.fault.Kind = oneOf(r, s.fault.Kind, s.fault.Kind, s.fault.Kind, fakeclock.LostNotifications, fakeclock.LostListener)
	}
	if !s.idle {
		return
	}
	if oneOf(r, false, true) { // the fault meets idle consumers
		s.jobs = nil
		s.cancel = 0
	}
	f := s.fault
	during := newArrivals(r, false, f.From, between(r, f.From, f.Until), f.Until+between(r, 0, reconnect), s.shutdown)
	after := newArrivals(r, true, between(r, 0, notifiedPoll))
	s.jobs = slices.Concat(s.jobs, during, after)
}

// newArrivals returns a group of jobs around each of the given times. A group is a single job, or a stream that
// is long enough to put a consumer on standby.
func newArrivals(r *rand.Rand, afterIdle bool, times ...time.Duration) (jobs []jobPlan) {
	for _, at := range times {
		longestGap := oneOf(r, 100*time.Millisecond, 800*time.Millisecond)
		longestJob := oneOf(r, 10*time.Millisecond, 10*time.Millisecond, 3*time.Second)
		count := oneOf(r, 1, 2, 10)
		at = max(at-time.Duration(count)*longestGap/3, 0)
		for range count {
			at += between(r, arrivalGap, longestGap)
			j := jobPlan{arrival: at.Truncate(arrivalGap), afterIdle: afterIdle, length: between(r, 0, longestJob)}
			switch r.IntN(6) {
			case 0:
				j.delay = between(r, 0, time.Second)
			case 1:
				j.delay = between(r, 0, 2*notifiedPoll)
			case 2:
				j.inTx = between(r, time.Millisecond, 2*time.Second)
			}
			jobs = append(jobs, j)
		}
	}
	slices.SortStableFunc(jobs, func(a, b jobPlan) int { return cmp.Compare(a.arrival, b.arrival) })
	return slices.CompactFunc(jobs, func(a, b jobPlan) bool { return a.arrival == b.arrival })
}

// startArrivals enqueues the jobs that arrive before or after the idle period, from a third process.
func (w *world) startArrivals(client *postgres.DB, queue *postgres.Queue, afterIdle bool) (wait func()) {
	var arrivals sync.WaitGroup
	for n, plan := range w.jobs {
		if plan.arrives() && plan.afterIdle == afterIdle {
			arrivals.Go(func() {
				time.Sleep(plan.arrival)
				assert.NoError(w.t, w.enqueue(client, queue, n))
				fmt.Fprintf(w.history, "job %d has arrived\n", n)
			})
		}
	}
	return arrivals.Wait
}

// enqueue enqueues job n, and records its id and the time of its commit.
func (w *world) enqueue(client *postgres.DB, queue *postgres.Queue, n int) error {
	ctx := context.Background()
	plan := w.jobs[n]
	publish := func(to settle.Publisher) (err error) {
		w.ids[n], err = plannedJob.Enqueue(ctx, to, n, job.Delay(plan.delay))
		time.Sleep(plan.inTx)
		w.enqueued[n] = w.clock.Now()
		return err
	}
	if plan.inTx == 0 {
		return publish(queue)
	}
	return pgx.BeginFunc(ctx, client.Pool(), func(tx pgx.Tx) error { return publish(queue.In(tx)) })
}
