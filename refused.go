package settle

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/internal/throttle"
)

// This file is what becomes of deliveries whose settlement the server refuses: they are
// parked, which is a hold of their own kind, and told of by reason.

const (
	maxParkPause  = 5 * time.Minute // between two tries of a settlement that stays refused
	tellingPause  = time.Minute     // between two lines about one reason
	maxReasons    = 300             // that are told apart, as many as PostgreSQL has codes; more than these are told as one
	unknownReason = "other reasons"
)

// parkPause is the wait before a refused settlement is tried again: 50 ms, doubling to minutes.
func parkPause(tries int) time.Duration {
	bound := backoff.Double(settleBackoff, maxParkPause, tries-1)
	return bound/2 + rand.N(bound/2+1)
}

// refusedBy returns the refusal in err that leaves the delivery to be tried again; nil if there is none.
func refusedBy(err error) *RefusedError {
	if ended(err) {
		return nil
	}
	var r *RefusedError
	errors.As(err, &r)
	return r
}

// ended reports whether err says that there is no more to be settled for a delivery.
func ended(err error) bool {
	if err == nil || lost(err) || IsPermanent(err) {
		return true
	}
	var r *RefusedError
	return errors.As(err, &r) && r.PutOff
}

// park keeps d, or a whole group by its first, until its settlement is tried again. What is
// parked is beside the holds, up to Options.MaxParked.
func (s *session) park(d *Delivery) {
	for one := d; one != nil; one = one.work.next {
		s.freeLane(one)
	}
	parked := s.keep(d, keptParked)
	if !s.parked.add(d, parkPause(d.work.tries)) { // the session ends
		s.giveUp(d)
		return
	}
	if parked == s.sub.reg.MaxParked+1 {
		s.sub.notify(Notice{Kind: NoticeParkedFull, Count: parked}, true)
	}
	if s.noParking.Load() { // since it was asked
		s.endParking()
	}
}

// unpark hands to the settlers what was parked long enough.
func (s *session) unpark(due []*Delivery) {
	for _, d := range due {
		s.toStage(d, true)
	}
}

// endParking tries what is parked once more, for the last time.
func (s *session) endParking() {
	s.noParking.Store(true)
	for _, d := range s.parked.after(time.Time{}) {
		s.toStage(d, true)
	}
}

// giveUp gives back d, or a whole group by its first, whose settlement stays refused.
func (s *session) giveUp(d *Delivery) {
	for one := d; one != nil; one = one.work.next {
		one.work.verdict = Verdict{Action: ActionRelease, Cause: one.work.verdict.Cause}
	}
	s.toStage(d, true)
}

// refusals are the reasons for which a server refuses messages of a subscription, and when
// each was told last.
type refusals struct {
	byReason throttle.Keyed

	mu      sync.Mutex      // guards counted
	counted map[uint64]bool // messages, by what they are known by: one may be refused again and again
}

// add counts a refusal and reports whether it is time to tell of its reason.
func (r *refusals) add(reason string, n int) (count int, tell bool) {
	return r.byReason.Add(reason, n, throttle.Limits{Interval: tellingPause, MaxKeys: maxReasons, Overflow: unknownReason})
}

// refused tells of messages that the server refuses: each reason at once, and again once a minute at most.
func (sub *Subscription) refused(n Notice) {
	n.Kind = NoticeRefused
	reason := "no reason"
	var r *RefusedError
	if errors.As(n.Err, &r) {
		reason = r.Reason
	} else if n.Err != nil {
		reason = n.Err.Error()
	}
	count, tell := sub.refusals.add(reason, sub.refusals.uncounted(n))
	if !tell {
		return
	}
	n.Count = count
	sub.notify(n, true)
}

// uncounted returns how many messages n stands for that were not refused before.
func (r *refusals) uncounted(n Notice) int {
	d := n.Delivery
	switch {
	case n.Count > 0 || d == nil && n.ID == "":
		return max(n.Count, 1)
	case d == nil:
		d = &Delivery{ID: n.ID}
	}
	key := recallKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counted[key] {
		return 0
	}
	if r.counted == nil || len(r.counted) >= maxRecalled {
		r.counted = make(map[uint64]bool)
	}
	r.counted[key] = true
	return 1
}

// remember keeps what the dead letter of a message may have to say, until the message has ended.
func (sub *Subscription) remember(d *Delivery, err error) {
	v := &d.work.verdict
	switch {
	case err == nil && v.Action != ActionRetry && v.Action != ActionRelease && v.Action != ActionSnooze:
		if sub.reg.MaxAttempts == 0 || d.Attempt > 1 { // else it has not come before, and costs nothing
			sub.recall.forget(d)
		}
	case err != nil && sub.reg.MaxAttempts > 0 && v.Action != ActionRelease && !d.work.decided: // only a cap asks for it
		why := fmt.Errorf("its %s was not settled: %w", v, err)
		if v.Cause != nil {
			why = fmt.Errorf("%w; handler error: %w", why, v.Cause)
		}
		sub.recall.change(d, func(r *recalled) { r.why = why })
	}
}
