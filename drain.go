package settle

import (
	"context"
	"sync"
	"time"
)

// This file is how work ends: on one clock for all subscriptions, and session by session.

const cutGrace = time.Second // for handlers to end once their context has

// drainClock is the one deadline that all subscriptions drain by. It starts
// when the first of them drains.
type drainClock struct {
	timeout time.Duration

	once   sync.Once
	ctx    context.Context
	cancel context.CancelFunc
	early  context.Context // ends, with ctx, when the drain is over or cut short
	stop   context.CancelFunc
}

func newDrainClock(timeout time.Duration) *drainClock {
	if timeout == 0 {
		timeout = defaultDrainTimeout
	}
	c := &drainClock{timeout: timeout}
	c.early, c.stop = context.WithCancel(context.Background())
	return c
}

// begin starts the clock, at its first call, and returns a context that ends at
// the drain deadline.
func (c *drainClock) begin() context.Context {
	c.once.Do(func() { c.ctx, c.cancel = context.WithTimeout(c.early, c.timeout) })
	return c.ctx
}

// leave ends the workers of a subscription that has no session. Handlers that
// are still at work keep their time until the drain deadline.
func (sub *Subscription) leave(ctx context.Context, drain *drainClock) int {
	giveBack(sub.unstarted())
	ended := sub.ended()
	if !within(ctx, ended) && !within(drain.begin(), ended) {
		sub.cut.Store(true)
		sub.waitFormer(context.Background()) // they have a grace for what their handlers finish
		sub.cutWorkers()
	}
	return sub.drained()
}

// drain lets the handlers and the near holds end until the deadline, gives back the rest and closes. It
// returns how many were unfinished.
func (sub *Subscription) drain(s *session, drain *drainClock) int {
	draining := drain.begin()
	end, _ := draining.Deadline()
	if s.traits.Stranded != nil {
		s.retire(end, sub.setAside)
		sub.handleStranded(draining, s, drain)
	}
	s.retire(end, sub.unstarted)

	// The workers are waited for too: they may have deliveries of a session before this one.
	sub.finish(s, draining, sub.ended())
	return sub.drained() + int(s.pending.Load())
}

// finish lets what a session has in work end until the deadline, gives back the rest and closes. It waits for ended too, unless that is nil.
func (sub *Subscription) finish(s *session, draining context.Context, ended <-chan struct{}) {
	if !s.waitResolved(draining) || ended != nil && !within(draining, ended) {
		sub.cut.Store(true)
		s.cancel(ErrDraining)
		s.dropHolds(time.Time{})
		if !s.inGrace(ended) {
			sub.cutWorkers()
			s.inGrace(nil)
		}
	}

	if err := s.close(); err != nil {
		sub.logger.Warn("source did not close cleanly", "error", err)
	}
}

// drained waits for the sessions before the last, tells of the end and returns how many deliveries were unfinished.
func (sub *Subscription) drained() int {
	sub.waitFormer(context.Background())
	sub.notify(Notice{Kind: NoticeDrained}, true)
	n := sub.unfinished.Load()
	for _, s := range sub.former {
		n += s.pending.Load()
	}
	return int(n)
}

// retire ends the intake of a session. What handlers have and what is held until end at the latest stays; the rest goes
// back: what unstarted takes out of the workers' reach at once, to the broker when that sends no more.
func (s *session) retire(end time.Time, unstarted func() []*Delivery) {
	s.endIntake()
	s.waitReceivers()
	back := unstarted()
	if !s.over.Load() && !s.retired {
		s.retired = true
		if err := s.ask("Stop", s.consumer.Stop); err != nil && !s.over.Load() {
			s.sub.logger.Warn("source did not stop cleanly", "error", err)
		}
	}
	if a := s.admission.Load(); a != nil { // after Stop, so that released messages are not redelivered here
		a.stop()
	}
	giveBack(back)
	s.dropHolds(end)
	s.endParking()
}

// unstarted closes the intake and returns what no handler has started.
func (sub *Subscription) unstarted() []*Delivery {
	return append(sub.intake.close(), sub.lanes.purge()...)
}

// giveBack releases deliveries, each by the session it came from.
func giveBack(ds []*Delivery) {
	for _, d := range ds {
		d.work.sess.release(d)
	}
}

// ended returns a channel that closes when every worker has returned.
func (sub *Subscription) ended() <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		sub.workers.Wait()
		close(ended)
	}()
	return ended
}

// within waits for done and reports whether that came before ctx ended.
func within(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}

// cutWorkers takes away what handlers have not ended.
func (sub *Subscription) cutWorkers() {
	for _, w := range sub.crew {
		w.takeAway()
	}
}
