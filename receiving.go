package settle

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// This file is how deliveries come in: the receivers of a session, and the way
// of what they bring to the workers.

// receive is the loop of one receiver. ctx ends with the intake, or before if the receiver is not needed.
func (s *session) receive(ctx context.Context) {
	over := func() bool { return s.closedIntake.Load() || ctx.Err() != nil }
	buf := make([]*Delivery, min(s.traits.Prefetch, s.traits.MaxReceive))
	if s.sub.limiter != nil {
		buf = buf[:min(len(buf), s.sub.limiter.Burst())]
	}
	failures, spared := 0, false
	for spared || s.sub.allowed(ctx) {
		room := s.sub.intake.reserve(s.atOnce(len(buf)), &s.room, over)
		if room == 0 {
			return
		}
		n, err := s.consumer.Receive(ctx, buf[:room])
		s.sub.intake.received(room, &s.room)
		if n == room && s.traits.Receivers > 1 { // there may be more
			s.addReceiver()
		}
		s.sub.came(n)
		spared = n == 0 // the one that was allowed may still come
		s.accept(buf[:n], room)
		clear(buf[:n])
		switch {
		case err == nil && n > 0:
			failures = 0
			s.receivesWell(s.starving.Ends())
		case errors.Is(err, ErrSessionLost), !over() && errors.As(err, new(*ConfigError)):
			s.lose(err)
			return
		case over():
			return
		default:
			if err == nil {
				err = errNothing
			}
			failures++
			s.sub.notify(Notice{Kind: NoticeReceiveFailed, Err: err}, s.ails(err))
			ctxtime.Sleep(ctx, pause(receiveBackoff, maxBackoff, failures))
		}
	}
}

// receivesWell tells that an outage is over, if there was one: deliveries come, or the source says that it only has none.
func (s *session) receivesWell(after time.Duration) {
	if after > 0 {
		s.trouble.Store(nil)
		s.sub.notify(Notice{Kind: NoticeReceiving, Delay: after}, true)
	}
}

// errNothing is a source's mistake that would have us call it without end.
var errNothing = errors.New("settle: Receive returned no delivery and no error")

// accept takes what one Receive brought for the room reserved to it.
func (s *session) accept(got []*Delivery, room int) {
	if len(got) == 0 {
		s.sub.intake.put(nil, room)
		return
	}
	s.pending.Add(int64(len(got)))
	now := time.Since(s.epoch)
	limit := s.sub.reg.MaxAttempts
	for _, d := range got {
		w := &d.work
		w.sess, w.received = s, now
		d.Final = final(d.Attempt, limit)
		if pastCap(d.Attempt, limit) {
			w.decided = true
			w.verdict = s.sub.pastCap(d)
		}
	}
	unused := room - len(got)
	if s.traits.Whole && (s.sub.lanes.key == nil || len(got) > 1) {
		for i, d := range got[1:] {
			got[i].work.next = d
		}
		s.toWorkers(got[:1], unused)
		return
	}
	if s.sub.lanes.key == nil {
		s.toWorkers(got, unused)
		return
	}
	s.intoLanes(got, 0, 0, unused)
}

// intoLanes passes on to the workers what may go now: got[:ready], and what of got[next:] need not wait in
// its lane. A Lane that ends the goroutine, as t.FailNow does, fails its own delivery: another goroutine goes on
// from there.
func (s *session) intoLanes(got []*Delivery, ready, next, unused int) {
	left := true
	defer func() {
		if left {
			got[ready] = got[next-1]
			s.receivers.Go(func() {
				s.intoLanes(got, ready+1, next, unused)
				s.receive(s.receiving)
			})
		}
	}()
	for next < len(got) {
		d := got[next]
		next++
		if d.work.decided || s.enterLane(d) {
			got[ready] = d
			ready++
		}
	}
	left = false
	s.toWorkers(got[:ready], unused)
}

// toWorkers puts deliveries, or a whole group by its first, if workers take
// them, with the room that was not used. Once the workers go it gives them back.
func (s *session) toWorkers(ready []*Delivery, unused int) {
	if s.sub.intake.put(ready, unused) {
		return
	}
	for _, d := range ready {
		d.work.sess.release(d)
	}
}

// enterLane reports whether d may go to a worker now. A panic in the user's
// Lane is a failure of the delivery's handler.
func (s *session) enterLane(d *Delivery) (now bool) {
	guard(func() { now = s.sub.lanes.enter(d) }, func(p *PanicError) {
		now = true
		d.work.broken, d.work.verdict.Cause = true, p
	})
	return now
}
