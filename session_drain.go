package settle

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file implements the drain: the graceful shutdown of subscriptions and their sessions. The
// drain also handles prefetched messages that cannot be returned to the broker without harm. See
// [Traits.Stranded].

const cancelGrace = time.Second // how long cancelled handlers and calls get to return

// drainClock is the drain deadline that all subscriptions and services of a Runtime share. It
// starts when the first of them begins to drain.
type drainClock struct {
	timeout time.Duration
	// A child is the clock of one subscription or service. If it starts after stopping has ended, it
	// follows shared. Otherwise it measures the drain of a removal.
	shared   *drainClock
	stopping context.Context

	once   sync.Once
	ctx    context.Context
	cancel context.CancelFunc
	parent context.Context // the parent of ctx; expire cancels it to cut the drain short
	expire context.CancelFunc
}

func newDrainClock(timeout time.Duration) *drainClock {
	if timeout == 0 {
		timeout = defaultDrainTimeout
	}
	c := &drainClock{timeout: timeout}
	c.parent, c.expire = context.WithCancel(context.Background())
	return c
}

// child returns the clock of one subscription or service. stopping ends when the runtime drains.
func (c *drainClock) child(stopping context.Context) *drainClock {
	return &drainClock{timeout: c.timeout, parent: c.parent, shared: c, stopping: stopping}
}

// start starts the clock on the first call. It returns a context that ends at the drain deadline.
func (c *drainClock) start() context.Context {
	c.once.Do(func() {
		if c.shared != nil && c.stopping.Err() != nil {
			c.ctx = c.shared.start()
		} else {
			c.ctx, c.cancel = context.WithTimeout(c.parent, c.timeout)
		}
	})
	return c.ctx
}

// drainWithoutSession stops the workers of a subscription that has no open session. Running
// handlers may continue until the drain deadline. It returns the number of unfinished deliveries.
func (sub *Subscription) drainWithoutSession(ctx context.Context, drain *drainClock) int {
	sub.draining.Store(true)
	releaseAll(sub.closeIntake())
	workersDone := sub.workersDone()
	if !waitDone(ctx, workersDone) && !waitDone(drain.start(), workersDone) {
		sub.drainExpired.Store(true)
		sub.waitOldSessions(context.Background()) // they give their handlers a grace period
		sub.revokeRunning()
	}
	return sub.finishDrain()
}

// drain shuts the subscription down. It stops s, waits until the deadline for running handlers and
// for holds that are due by then, releases the remaining deliveries and closes s. It returns the
// number of unfinished deliveries.
func (sub *Subscription) drain(s *session, drain *drainClock) int {
	sub.draining.Store(true)
	draining := drain.start()
	end, _ := draining.Deadline()
	if s.traits.Stranded != nil {
		// This call leaves the intake open for stranded messages. Consumer.Stop runs only once.
		s.stop(end, sub.takePrefetched)
		sub.handleStranded(draining, s, drain)
	}
	s.stop(end, sub.closeIntake)

	// Wait for the workers too: they may be running deliveries of an earlier session.
	sub.waitAndClose(s, draining, sub.workersDone())
	return sub.finishDrain() + int(s.pending.Load())
}

// waitAndClose waits until all deliveries of s are resolved and, unless it is nil, workersDone is
// closed. It then closes s. If the deadline passes first, it cancels the handlers, and after
// cancelGrace it takes the deliveries away from the handlers that still run.
func (sub *Subscription) waitAndClose(s *session, draining context.Context, workersDone <-chan struct{}) {
	if !s.waitResolved(draining) || workersDone != nil && !waitDone(draining, workersDone) {
		sub.drainExpired.Store(true)
		sub.reportInterrupted(s)
		s.cancel(ErrDraining)
		s.endHoldsAfter(time.Time{})
		if !s.waitGrace(workersDone) {
			sub.revokeRunning()
			s.waitGrace(nil)
		}
	}

	if err := s.close(); err != nil {
		sub.logger.Warn("source did not close cleanly", "error", err)
	}
}

// reportInterrupted logs the handlers of s that the drain is about to cancel, and keeps them for the
// worker report.
func (sub *Subscription) reportInterrupted(s *session) {
	calls := slices.DeleteFunc(sub.runningCalls(), func(c symptom.Call) bool { return c.Token.(*Delivery).state.sess != s })
	if len(calls) == 0 {
		return
	}
	sub.watch.Interrupt(calls)
	sub.logger.Warn("drain deadline passed: cancelling handlers", "handlers", len(calls), "jobs", describeCalls(calls),
		"drain_timeout", sub.rt.clock.timeout, "hint", "these jobs start again, unless their attempt limit is 1; raise Runtime.DrainTimeout, or divide long jobs into steps")
}

// finishDrain waits for the old sessions, sends NoticeDrained and returns the number of unfinished
// deliveries.
func (sub *Subscription) finishDrain() int {
	sub.waitOldSessions(context.Background())
	sub.notify(Notice{Kind: NoticeDrained}, true)
	n := sub.unfinished.Load()
	for _, s := range sub.oldSessions {
		n += s.pending.Load()
	}
	return int(n)
}

// stop ends receiving on s, for a drain or a pause. Running handlers and holds that are due by end
// continue. Later holds end early, and parked deliveries get a last try.
//
// takePrefetched removes the deliveries that no worker has started. They are released only after
// Consumer.Stop, or the broker would send them straight back.
func (s *session) stop(end time.Time, takePrefetched func() []*Delivery) {
	s.stopReceivers()
	s.waitReceivers()
	prefetched := takePrefetched()
	if !s.isLost.Load() && !s.stopped {
		s.stopped = true
		if err := s.callBounded("Stop", s.consumer.Stop); err != nil && !s.isLost.Load() {
			s.sub.logger.Warn("source did not stop cleanly", "error", err)
		}
	}
	if a := s.admission.Load(); a != nil { // after Stop, so that released messages are not redelivered here
		a.stop()
	}
	releaseAll(prefetched)
	s.endHoldsAfter(end)
	s.endParking()
}

// closeIntake closes the intake and returns the deliveries that no worker has started.
func (sub *Subscription) closeIntake() []*Delivery {
	return append(sub.intake.close(), sub.lanes.purge()...)
}

// releaseAll releases each delivery through its own session.
func releaseAll(ds []*Delivery) {
	for _, d := range ds {
		d.state.sess.settleNow(d)
	}
}

// workersDone returns a channel that closes when every worker has returned.
func (sub *Subscription) workersDone() <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		sub.workerGroup.Wait()
		close(ended)
	}()
	return ended
}

// waitDone waits until done is closed or ctx ends, and reports whether done was closed.
func waitDone(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}

// revokeRunning takes the deliveries away from all handlers that are still running.
func (sub *Subscription) revokeRunning() {
	for _, w := range sub.workers {
		w.revoke()
	}
}

// handleStranded runs the stranded messages of a stopped session through the workers. It starts
// none after half of the drain timeout, which leaves the other half for the last handlers.
func (sub *Subscription) handleStranded(ctx context.Context, s *session, drain *drainClock) {
	if !s.started { // it started paused, or Run failed: no handler may run
		return
	}
	starting, cancel := context.WithTimeout(ctx, drain.timeout/2)
	defer cancel()
	if s.admission.Load() != nil {
		defer s.admitUntil(starting)()
	}
	for s.waitHandled(starting) && starting.Err() == nil && !s.isLost.Load() && sub.intake.breakerClosed() {
		got := s.traits.Stranded(ctx)
		if len(got) == 0 {
			return
		}
		if !sub.waitRate(starting) {
			for _, d := range got {
				d.state.sess = s
			}
			s.pending.Add(int64(len(got)))
			releaseAll(got)
			return
		}
		sub.chargeRate(len(got))
		sub.intake.addInFlight(len(got))
		s.accept(got, len(got))
	}
}

// breakerClosed reports whether the workers may take everything: the circuit breaker is closed.
func (q *intake) breakerClosed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mode == dispatchAll
}

// addInFlight counts n deliveries as in flight that no receiver has reserved capacity for.
func (q *intake) addInFlight(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inFlight += n
}
