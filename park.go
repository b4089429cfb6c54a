package settle

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/throttle"
)

// This file parks a delivery whose settlement the server rejects with a RefusedError. The settlement
// is retried with backoff, and the rejections are reported by reason.

const (
	maxParkBackoff = 5 * time.Minute // between retries of a rejected settlement
	reportInterval = time.Minute     // between reports of one reason
	maxReasons     = 300             // distinct reasons; about the number of PostgreSQL error codes
	unknownReason  = "other reasons"
)

// parkBackoff returns the wait before a rejected settlement is retried. It starts at up to 50 ms
// and doubles up to maxParkBackoff.
func parkBackoff(tries int) time.Duration {
	bound := backoff.Double(settleBackoff, maxParkBackoff, tries-1)
	return bound/2 + rand.N(bound/2+1)
}

// retryableRejection returns the RefusedError in err if the settlement can be retried, or nil.
func retryableRejection(err error) *RefusedError {
	if isSettleFinal(err) {
		return nil
	}
	var r *RefusedError
	errors.As(err, &r)
	return r
}

// isSettleFinal reports whether err, the result of a settlement, rules out a retry. A nil err does.
func isSettleFinal(err error) bool {
	if err == nil || isOwnershipLost(err) || IsPermanent(err) {
		return true
	}
	var r *RefusedError
	return errors.As(err, &r) && r.PutOff
}

// park keeps d, or the group that starts with d, until its settlement is retried. Parked deliveries
// count as held only beyond Options.MaxParked.
func (s *session) park(d *Delivery) {
	for one := d; one != nil; one = one.state.next {
		s.freeLane(one)
		one.freeCrashSlot()
	}
	parked := s.setWait(d, waitParked)
	if !s.parked.add(d, parkBackoff(int(d.state.settleFailures))) { // the session is closed
		s.releaseRejected(d)
		return
	}
	if parked == s.sub.reg.MaxParked+1 {
		s.sub.notify(Notice{Kind: NoticeParkedFull, Count: parked}, true)
	}
	if s.noParking.Load() { // set since the caller checked it
		s.endParking()
	}
}

// unpark passes due deliveries to the settlers.
func (s *session) unpark(due []*Delivery) {
	for _, d := range due {
		s.queueSettlement(d, true)
	}
}

// endParking retries the settlement of all parked deliveries for the last time.
func (s *session) endParking() {
	s.noParking.Store(true)
	for _, d := range s.parked.cutOff(time.Time{}) {
		s.queueSettlement(d, true)
	}
}

// errNotApplied is the result of a verdict that a release replaces.
var errNotApplied = errors.New("settle: the verdict was rejected")

// releaseRejected releases d, or the group that starts with d, in place of its rejected verdict.
func (s *session) releaseRejected(d *Delivery) {
	for one := d; one != nil; one = one.state.next {
		if !one.hasUsedItsStart() { // otherwise its verdict gets a last try
			s.sub.updateLostRuns(one, errNotApplied)
			one.state.verdict = Verdict{Action: ActionRelease, Cause: one.state.verdict.Cause}
		}
	}
	s.queueSettlement(d, true)
}

// rejectionLog counts the rejections of a subscription by reason, and throttles their reports.
type rejectionLog struct {
	byReason throttle.Keyed

	mu      sync.Mutex      // guards counted
	counted map[uint64]bool // by messageKey, because one message may be rejected many times
}

// add counts n rejections. It returns the total for the reason, and whether a report is due.
func (r *rejectionLog) add(reason string, n int) (count int, report bool) {
	return r.byReason.Add(reason, n, throttle.Limits{Interval: reportInterval, MaxKeys: maxReasons, Overflow: unknownReason})
}

// reportRejection reports rejected messages. Each reason is reported immediately, and then at most
// once a minute.
func (sub *Subscription) reportRejection(n Notice) {
	n.Kind = NoticeRefused
	reason := "no reason"
	if r, ok := errors.AsType[*RefusedError](n.Err); ok {
		reason = r.Reason
	} else if n.Err != nil {
		reason = n.Err.Error()
	}
	count, report := sub.rejections.add(reason, sub.rejections.uncounted(n))
	if !report {
		return
	}
	n.Count = count
	sub.notify(n, true)
}

// uncounted returns how many of the messages in n were not rejected before.
func (r *rejectionLog) uncounted(n Notice) int {
	d := n.Delivery
	switch {
	case n.Count > 0 || d == nil && n.ID == "":
		return max(n.Count, 1)
	case d == nil:
		d = &Delivery{ID: n.ID}
	}
	key := messageKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counted[key] {
		return 0
	}
	if r.counted == nil || len(r.counted) >= maxHistory {
		r.counted = make(map[uint64]bool)
	}
	r.counted[key] = true
	return 1
}
