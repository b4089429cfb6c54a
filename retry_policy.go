package settle

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/settlemq/settle/internal/typed"
)

// This file decides how long a message waits after a failure without a delay, and which delays keep
// a message's position in an ordered queue.

func init() {
	typed.Mark = func(d any, p *typed.Policy) { d.(*Delivery).state.policy.Store(p) }
	typed.Backoff = func(d any) any { return d.(*Delivery).backoff() }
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

var zeroBackoff Backoff

// backoff returns Options.Backoff, or the zero Backoff outside a runtime.
func (d *Delivery) backoff() *Backoff {
	if s := d.state.sess; s != nil {
		return &s.sub.options.Backoff
	}
	return &zeroBackoff
}

// withBackoff gives a faulty outcome the delay that an error would have: that of the job type of d,
// or else Options.Backoff. If Options.Backoff is set, it also delays a Retry.
func (o Outcome) withBackoff(d *Delivery) Outcome {
	if !o.faulty() && (o.Action() != ActionRetry || o.delay > 0 || *d.backoff() == zeroBackoff) {
		return o
	}
	if p := d.state.policy.Load(); p != nil && p.Backoff != nil {
		o.delay = p.Backoff(d.Attempt)
	} else {
		o.delay = d.backoff().Delay(d.Attempt)
	}
	return o
}

// checkBackoff returns a ConfigError if a session cannot apply the delays of Options.Backoff, so that
// a message would spend its attempts early. It warns of long delays that are held in memory.
func (sub *Subscription) checkBackoff(t Traits) error {
	o := &sub.options
	if o.Backoff == zeroBackoff || o.MaxAttempts == 1 {
		return nil
	}
	longest := o.Backoff.bound(cmp.Or(o.MaxAttempts, math.MaxInt32) - 1)
	invalid := &ConfigError{Source: sub.name, Setting: "Backoff"}
	switch {
	case t.Delay == NoDelay:
		invalid.Reason = "the queue does not support retry delays"
		invalid.Fix = "give a RabbitMQ queue a Delay or a queue table a due time, or remove Options.Backoff"
	case t.LongestDelay > 0 && longest >= t.LongestDelay:
		invalid.Reason = fmt.Sprintf("a retry waits up to %v, but the queue's delays must be below %v", longest, t.LongestDelay)
		invalid.Fix = "lower Options.Backoff.Max or, on RabbitMQ, set the queue's Delay to WaitQueue or DelayedExchange"
	default:
		if t.Delay == DelayInProcess && longest > maxOrderedHold && sub.firstTime("backoff") {
			sub.logger.Warn("long retry delays are held in memory", "longest", longest,
				"hint", "a restart ends them early, and more than MaxHeld of them stop the queue; raise MaxHeld or lower Options.Backoff.Max")
		}
		return nil
	}
	return invalid
}

// afterFault delays the retry of a faulty outcome. If the source would move the message behind others
// although an immediate retry stays first, the delivery waits in the process instead.
func (d decision) afterFault(wait, age time.Duration, t Traits) decision {
	if t.Delay == DelayBySource && !t.KeepsPosition && (t.Ordered || t.Sequential && t.Prefetch == 1) {
		t.Delay = DelayInProcess
		wait = min(wait, maxOrderedHold)
	}
	return d.withDelay(wait, age, t)
}

// withPosition sets Verdict.KeepPosition for a delay that must not reorder the queue. That is every
// delay except a handler's own Snooze, and the RetryAfter of a message that is not a typed job.
func (d decision) withPosition(o Outcome, of *Delivery) decision {
	if d.verdict.Delay <= 0 || !of.state.sess.traits.KeepsPosition {
		return d
	}
	p := of.state.policy.Load()
	if o.kind == outcomeSnooze {
		d.verdict.KeepPosition = p != nil && p.Unknown
	} else {
		d.verdict.KeepPosition = p != nil || o.kind != outcomeRetryAfter || o.delay == 0
	}
	return d
}
