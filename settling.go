package settle

import (
	"errors"
	"fmt"
	"time"
)

// This file is how deliveries go out: the settlers of a session, what becomes of
// a settlement that fails, and what is held back until its time.

// toStage hands a decided delivery, or a whole group by its first, to the
// settlers. If the session is over it resolves it.
func (s *session) toStage(d *Delivery, force bool) {
	var taken bool
	if force {
		taken = s.stage.force(d)
	} else {
		taken = s.stage.put(d)
	}
	if taken {
		return
	}
	for d != nil {
		next := d.work.next
		d.work.unfinished = d.work.unfinished || !s.over.Load()
		s.resolve(d, s.gone())
		d = next
	}
}

// gone is the error of a delivery whose session is over.
func (s *session) gone() error {
	select {
	case <-s.lost:
		if errors.Is(s.lostErr, ErrSessionLost) {
			return s.lostErr
		}
	default:
	}
	return ErrSessionLost
}

// settle is the loop of one settler.
func (s *session) settle() {
	returned := false
	defer func() {
		if !returned { // nothing can stop Goexit, and without the loop the source would stand still
			s.lose(&ConfigError{
				Source: s.sub.name, Setting: "Observer", Reason: "it called runtime.Goexit",
				Fix: "return normally; in a test use t.Error or assert instead of t.Fatal or require",
			})
		}
	}()
	s.settleAll()
	returned = true
}

func (s *session) settleAll() {
	heads := make([]*Delivery, s.traits.MaxSettle)
	var batch []Settlement
	ctx := new(lazyContext)
	for {
		n := s.stage.take(heads)
		if n == 0 {
			return
		}
		batch = batch[:0]
		for _, d := range heads[:n] {
			for ; d != nil; d = d.work.next {
				batch = append(batch, Settlement{Delivery: d, Verdict: d.work.verdict.forSource(&s.traits)})
			}
		}
		if s.over.Load() {
			err := s.gone()
			for i := range batch {
				batch[i].Err = err
			}
		} else {
			ctx.begin(s.settling, settleTimeout)
			s.consumer.Settle(ctx, batch)
			if ctx.used() {
				ctx.end(nil)
				ctx = new(lazyContext)
			}
		}
		s.finish(batch)
		clear(heads[:n])
		clear(batch)
	}
}

// finish takes the results of one Settle call: what failed for a while is held
// and tried again, what the server refuses is parked, whole groups together; the rest is over.
func (s *session) finish(batch []Settlement) {
	done := 0
	var counts [len(actionWords)]int64
	var group *Delivery // the first of a whole group to be tried again
	var tail *Delivery
	refused := false // one of the group is
	for i := range batch {
		d, err := batch[i].Delivery, batch[i].Err
		batch[i].Verdict = d.work.verdict // as it was before forSource
		last := d.work.next == nil
		if err != nil && errors.Is(err, ErrCancelled) { // it has ended, if not as its handler said
			d.work.verdict = Verdict{Action: ActionDrop, Cause: err}
			batch[i].Verdict, batch[i].Err, err = d.work.verdict, nil, nil
		}
		if err != nil && batch[i].Verdict.Action != ActionRelease && IsRefused(err) {
			s.sub.refused(Notice{Delivery: d, Err: err})
		}
		again := err != nil && !ended(err)
		if again && s.over.Load() {
			again, err = false, errors.Join(s.gone(), err)
		}
		if again && s.closing.Load() {
			again, d.work.unfinished = false, refusedBy(err) == nil
		}
		if again && s.noParking.Load() && refusedBy(err) != nil && batch[i].Verdict.Action == ActionRelease {
			again = false // it is refused even that
		}
		d.work.next = nil
		if again {
			d.work.tries++
			if refusedBy(err) != nil {
				refused = true
			} else {
				s.failed(&batch[i])
			}
			if group == nil {
				group = d
			} else {
				tail.work.next = d
			}
			tail = d
		} else {
			s.settled(d, err)
			done++
			if err == nil {
				counts[batch[i].Verdict.Action]++
				if after := s.failing[batch[i].Verdict.Action].Ends(); after > 0 {
					s.sub.logger.Info("settlements recovered", "verdict", batch[i].Verdict.Action.String(), "after", after)
				}
				if batch[i].Verdict.Action == ActionEvent {
					s.sub.countEvent(batch[i].Verdict.Event.Name)
				}
			} else {
				counts[0]++
				if errors.Is(err, ErrSessionLost) {
					s.lose(err) // no Receive may be under way to tell
				}
			}
		}
		if !last || group == nil {
			continue
		}
		for one := group; one != nil; one = one.work.next {
			if refused || !one.work.verdict.commits(&s.traits) { // an unanswered commit may still take effect
				one.freePermit()
			}
		}
		switch {
		case !refused:
			s.hold(group, pause(settleBackoff, maxBackoff, group.work.tries))
		case s.noParking.Load():
			s.giveUp(group)
		default:
			s.park(group)
		}
		group, tail, refused = nil, nil, false
	}
	for a, n := range counts {
		if n > 0 {
			s.sub.counts[a].Add(n)
		}
	}
	s.leavePending(done)
}

// failed tells of a settlement that failed and is tried again: the first since one went well is told aloud.
func (s *session) failed(one *Settlement) {
	s.sub.notify(Notice{Kind: NoticeSettleFailed, Delivery: one.Delivery, Err: one.Err}, s.failing[one.Verdict.Action].Begins())
}

// resolve ends one delivery, settled or not.
func (s *session) resolve(d *Delivery, err error) {
	s.settled(d, err)
	s.sub.counts[0].Add(1)
	s.leavePending(1)
}

func (s *session) leavePending(n int) {
	if n == 0 {
		return
	}
	left := s.pending.Add(-int64(n))
	if left <= s.waiting.Load() {
		s.tellResolved()
	}
	if left == 0 {
		s.mayIdle()
	}
}

func (s *session) tellResolved() {
	select {
	case s.resolved <- struct{}{}:
	default:
	}
}

// settled tells of one delivery's end and frees its lane.
func (s *session) settled(d *Delivery, err error) {
	if d.work.unfinished {
		s.sub.unfinished.Add(1)
	}
	if d.work.kept != keptNot {
		s.keep(d, keptNot)
	}
	s.freeLane(d)
	s.sub.remember(d, err)
	s.sub.observeSettled(d, err)
	d.freePermit()
}

// freeLane lets the next delivery of d's lane go to a worker.
func (s *session) freeLane(d *Delivery) {
	if d.work.lane == nil {
		return
	}
	if next := s.sub.lanes.leave(d); next != nil {
		s.toWorkers([]*Delivery{next}, 0)
	}
}

// pass takes what a handler decided: it is held first, with its lane free, or
// goes to the settlers.
func (s *session) pass(d *Delivery, wait time.Duration) {
	if wait <= 0 {
		s.toStage(d, false)
		return
	}
	s.freeLane(d)
	s.hold(d, wait)
}

// release gives d, or a whole group by its first, back: what no handler has
// decided. Any decision stands; what was to be retried later is retried now, so that its attempt counts.
func (s *session) release(d *Delivery) {
	for one := d; one != nil; one = one.work.next {
		if one.work.verdict.Action == 0 {
			one.work.verdict = Verdict{Action: ActionRelease}
		}
	}
	s.toStage(d, true)
}

func (s *session) tellHoldsLost(waits int) {
	s.sub.notify(Notice{Kind: NoticeHoldsLost, Err: fmt.Errorf("the session ended with %d retry delays still running", waits)}, true)
}
