package settle

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file has the receivers of a session, which move deliveries from the source to the intake.

// receive is the loop of one receiver. ctx ends when the session stops receiving, or earlier for an
// idle extra receiver.
func (s *session) receive(ctx context.Context) {
	stopped := func() bool { return s.receiveStopped.Load() || ctx.Err() != nil }
	buf := make([]*Delivery, min(s.traits.Prefetch, s.traits.MaxReceive))
	if s.sub.limiter != nil {
		buf = buf[:min(len(buf), s.sub.limiter.Burst())]
	}
	failures := 0
	hasToken := false
	for hasToken || s.sub.waitRate(ctx) {
		capacity := s.reserve(ctx, len(buf), stopped)
		if capacity == 0 {
			return
		}
		began := s.sizer.now()
		n, err := s.consumer.Receive(ctx, buf[:capacity])
		s.sub.intake.endReservation(capacity, &s.reserved)
		if n == capacity {
			s.sizer.received(began)
		}
		if n == capacity && s.traits.Receivers > 1 { // there may be more
			s.addReceiver()
		}
		s.sub.chargeRate(n)
		hasToken = n == 0 // the rate token is still unused
		s.accept(buf[:n], capacity)
		clear(buf[:n])
		switch {
		case err == nil && n > 0:
			failures = 0
			s.endReceiveOutage(s.receiveOutage.Ends())
		case errors.Is(err, ErrSessionLost), !stopped() && errors.As(err, new(*ConfigError)):
			s.lose(err)
			return
		case stopped():
			return
		default:
			if err == nil {
				err = errEmptyReceive
			}
			failures++
			s.sub.notify(Notice{Kind: NoticeReceiveFailed, Err: err}, s.beginReceiveOutage(err))
			ctxtime.Sleep(ctx, backoffDelay(receiveBackoff, maxBackoff, failures))
		}
	}
}

// reserve waits for the capacity of one Receive, up to most. It returns 0 if the receiver must stop.
func (s *session) reserve(ctx context.Context, most int, stopped func() bool) int {
	limit := s.receiveLimit(s.sizer.limit(most))
	capacity := s.sub.intake.reserve(limit, &s.reserved, stopped)
	pause := s.slowServerPause()
	if pause == 0 || capacity == 0 || capacity == limit {
		return capacity
	}
	s.sub.intake.endReservation(capacity, &s.reserved)
	s.sub.intake.put(nil, capacity)
	ctxtime.Sleep(ctx, pause)
	return s.sub.intake.reserve(s.receiveLimit(s.sizer.limit(most)), &s.reserved, stopped)
}

// slowServerPause returns how long a Receive or a Settle waits for more work to share the call. It is 0
// unless the source gathers settlements and reports a slow server, on which each call is expensive.
func (s *session) slowServerPause() time.Duration {
	const slow, share, most = 200 * time.Millisecond, 4, 500 * time.Millisecond
	server, ok := s.consumer.(interface{ ServerLatency() time.Duration })
	if !ok || s.traits.Gather == 0 || server.ServerLatency() < slow {
		return 0
	}
	return min(server.ServerLatency()/share, most)
}

// endReceiveOutage reports that a receive outage of the given length has ended. Zero means that
// there was none.
func (s *session) endReceiveOutage(after time.Duration) {
	if after >= shortestLease {
		s.sub.survivals.noteLoss(time.Now().Add(-after))
	}
	if after > 0 {
		s.receiveFailure.Store(nil)
		s.sub.notify(Notice{Kind: NoticeReceiving, Delay: after}, true)
	}
}

// errEmptyReceive reports a bug in a source that would otherwise cause a busy loop.
var errEmptyReceive = errors.New("settle: Receive returned no delivery and no error")

// accept registers the deliveries of one Receive with the session and passes them to the intake or
// their lanes. capacity is the amount that was reserved for them.
func (s *session) accept(got []*Delivery, capacity int) {
	if len(got) == 0 {
		s.sub.intake.put(nil, capacity)
		return
	}
	s.pending.Add(int64(len(got)))
	now := time.Since(s.epoch)
	for _, d := range got {
		w := &d.state
		w.sess = s
		w.received = now
		d.Final = isLastAttempt(d.Attempt, s.sub.attemptLimit(d))
		if d.Crashes > 0 && s.sub.reg.MaxCrashes > 0 {
			w.crashCount = s.sub.survivals.count(d, s.sub.reg.MaxCrashes)
		}
		switch {
		case w.predecided: // it is malformed
		case w.crashCount.overLimit:
			w.predecided = true
			w.verdict = crashVerdict(d)
			s.sub.rt.execution.board.NoteCrashed(d.Type)
		case d.Crashes > 0 && d.claimIsItsStart(), s.sub.lostRuns.has(d):
			w.predecided = true
			w.verdict = Verdict{Action: ActionDeadLetter, Cause: ErrInterrupted}
		case s.sub.arrivedOverLimit(d):
			w.predecided = true
			w.verdict = s.sub.overLimitVerdict(d)
			s.sub.rt.execution.board.NoteCrashed(d.Type)
		}
	}
	unused := capacity - len(got)
	if s.traits.Whole && (s.sub.lanes.key == nil || len(got) > 1) {
		for i, d := range got[1:] {
			got[i].state.next = d
		}
		s.toWorkers(got[:1], unused)
		return
	}
	if s.sub.lanes.key == nil {
		s.toWorkers(got, unused)
		return
	}
	s.routeLanes(got, 0, 0, unused)
}

// routeLanes enters got[next:] into their lanes. It passes got[:ready], and the deliveries whose
// lane is free, to the workers.
//
// If Options.Lane calls runtime.Goexit, as t.FailNow does, only that delivery fails. A new
// goroutine continues with the rest and replaces the receiver.
func (s *session) routeLanes(got []*Delivery, ready, next, unused int) {
	goexit := true
	defer func() {
		if goexit {
			got[ready] = got[next-1]
			s.receivers.Go(func() {
				s.routeLanes(got, ready+1, next, unused)
				s.receive(s.receiveCtx)
			})
		}
	}()
	for next < len(got) {
		d := got[next]
		next++
		if d.state.predecided || s.enterLane(d) {
			got[ready] = d
			ready++
		}
	}
	goexit = false
	s.toWorkers(got[:ready], unused)
}

// toWorkers queues deliveries in the intake and frees the unused capacity. A Whole group is passed
// as its first delivery. If the intake is closed, it releases the deliveries.
func (s *session) toWorkers(ready []*Delivery, unused int) {
	if s.sub.intake.put(ready, unused) {
		return
	}
	for _, d := range ready {
		d.state.sess.settleNow(d)
	}
}

// enterLane reports whether d may go to a worker now. A panic in Options.Lane counts as a failed
// attempt of d.
func (s *session) enterLane(d *Delivery) (now bool) {
	guard(func() { now = s.sub.lanes.enter(d) }, func(p *PanicError) {
		now = true
		d.state.lanePanicked = true
		d.state.verdict.Cause = p
	})
	return now
}

// claimsForIdleWorkers reports whether a source claims one delivery for each idle worker, and no more.
func claimsForIdleWorkers(t *Traits, r *Registration) bool {
	return t.Prefetch == r.Workers && r.Batch <= 1 && !t.Whole
}

// claimRule keeps the calls of such a source from splitting the idle workers. Each claim pays for a
// commit, so many small ones cost the server more time than they save. The zero value delays no call.
type claimRule struct {
	// afterStarts lets workers take all queued deliveries before the next Receive. The wait is brief,
	// because each delivery has an idle worker. It is long enough for short handlers to return. With many
	// workers it is not needed, because half of them already fill a claim.
	afterStarts bool
	overlap     int // the least free capacity for a Receive while another is running
}

func claimRuleFor(t *Traits, r *Registration) claimRule {
	if t.Receivers == 1 || !claimsForIdleWorkers(t, r) {
		return claimRule{}
	}
	return claimRule{afterStarts: r.Workers <= minReceiveSize, overlap: min(r.Workers, t.MaxReceive) / 3}
}

// receiveSizer limits the deliveries per Receive of a source that claims only for idle workers.
//
// Workers that start together also finish together. Without a limit they would then all wait for one
// large claim, and the server would be idle while they all run. So a Receive serves only as many
// workers as become idle during one call, which spreads them evenly. If handlers are much faster than
// the source, that is all of them.
//
// It belongs to one session. Its methods are safe for concurrent use, and a nil *receiveSizer
// limits nothing.
type receiveSizer struct {
	workers int
	least   int // the lowest limit

	receiving, handling movingAverage
}

const (
	minReceiveSize = 16
	maxReceives    = 6 // the most calls in which all workers get a delivery
)

// newReceiveSizer returns nil if the source prefetches, or its calls are small anyway.
func newReceiveSizer(t *Traits, r *Registration) *receiveSizer {
	least := max(r.Workers/maxReceives, minReceiveSize)
	if !claimsForIdleWorkers(t, r) || least >= min(r.Workers, t.MaxReceive) {
		return nil
	}
	return &receiveSizer{workers: r.Workers, least: least}
}

// limit returns how many deliveries, up to capacity, the next Receive may return.
func (z *receiveSizer) limit(capacity int) int {
	if z == nil {
		return capacity
	}
	receiving := z.receiving.Load()
	handling := z.handling.Load()
	if handling <= receiving {
		return capacity
	}
	return min(capacity, max(z.least, int(float64(z.workers)*float64(receiving)/float64(receiving+handling))))
}

// now returns the start time for received.
func (z *receiveSizer) now() (t time.Time) {
	if z != nil {
		t = time.Now()
	}
	return t
}

// received records a Receive that filled its buffer. If it waited for messages first, the limit is
// too high for a while, which is harmless.
func (z *receiveSizer) received(began time.Time) {
	if z != nil {
		z.receiving.add(min(time.Since(began), time.Duration(z.handling.Load())+time.Millisecond))
	}
}

// handled records that d no longer occupies its worker.
func (z *receiveSizer) handled(d *Delivery) {
	if z != nil {
		z.handling.add(d.age())
	}
}

// movingAverage is an exponential moving average of durations. Concurrent updates may be lost.
type movingAverage struct{ atomic.Int64 }

func (a *movingAverage) add(d time.Duration) {
	old := a.Load()
	a.Store(old + (int64(d)-old)/8)
}
