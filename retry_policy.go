package settle

import (
	"time"

	"github.com/settlemq/settle/internal/typed"
)

// This file decides how long a message waits after a panic, and which delays keep a message's
// position in an ordered queue.

func init() {
	typed.Mark = func(d any, p *typed.Policy) { d.(*Delivery).state.policy.Store(p) }
	typed.AttemptLimit = func(d any) int {
		if s := d.(*Delivery).state.sess; s != nil {
			return s.sub.reg.MaxAttempts
		}
		return 0
	}
}

// maxOrderedHold keeps a delivery that waits in the process well below a broker's consumer timeout.
const maxOrderedHold = 5 * time.Minute

// faulty reports whether the handler panicked or decided nothing.
func (o Outcome) faulty() bool { return o.kind == outcomeNone || o.kind == outcomePanic }

// withBackoff gives a faulty outcome the delay that an error would have: that of the job type of d,
// or else that of the zero Backoff.
func (o Outcome) withBackoff(d *Delivery) Outcome {
	if !o.faulty() {
		return o
	}
	if p := d.state.policy.Load(); p != nil && p.Backoff != nil {
		o.delay = p.Backoff(d.Attempt)
	} else {
		o.delay = Backoff{}.Delay(d.Attempt)
	}
	return o
}

// afterFault delays the retry of a faulty outcome. If the source would move the message behind others
// although an immediate retry stays first, the delivery waits in the process instead.
func (d decision) afterFault(wait, age time.Duration, t Traits) decision {
	if t.Delay == DelayBySource && !t.KeepsPosition && (t.Ordered || t.Sequential && t.Prefetch == 1) {
		t.Delay, wait = DelayInProcess, min(wait, maxOrderedHold)
	}
	return d.withDelay(wait, age, t)
}

// withPosition sets Verdict.KeepPosition for a delay that must not reorder the queue. That is every
// delay except a handler's own Snooze, and the RetryAfter of a message that is not a typed job.
func (d decision) withPosition(o Outcome, of *Delivery) decision {
	if d.verdict.Delay <= 0 || !of.state.sess.traits.KeepsPosition {
		return d
	}
	if p := of.state.policy.Load(); o.kind == outcomeSnooze {
		d.verdict.KeepPosition = p != nil && p.Unknown
	} else {
		d.verdict.KeepPosition = p != nil || o.kind != outcomeRetryAfter || o.delay == 0
	}
	return d
}
