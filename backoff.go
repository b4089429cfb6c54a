package settle

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// Backoff computes exponential backoff with full jitter, so that messages that failed together are
// not retried together. The zero value waits up to 1 s after the first attempt, doubles that bound
// with each attempt, and stops growing at 5 min.
type Backoff struct {
	// Base is the upper bound of the delay after the first attempt. The default is 1 s.
	Base time.Duration
	// Max limits the upper bound. The default is 5 min.
	Max time.Duration
	// Factor multiplies the upper bound with each attempt. The default is 2.
	Factor float64
	// Min is the shortest delay. The default is 0.
	Min time.Duration
}

// Delay returns the delay after the given attempt has failed. It is uniformly distributed between
// Min and min(Max, Base·Factor^(attempt-1)). An attempt below 1 counts as 1, a negative duration as
// 0, and a factor below 1 as 1.
func (b Backoff) Delay(attempt int) time.Duration {
	bound := b.bound(attempt)
	least := min(max(b.Min, 0), bound)
	return least + time.Duration(rand.Uint64N(uint64(bound-least)+1))
}

// Outcome converts the error of an attempt into an outcome. It returns Ack for nil, DeadLetter for
// an error marked by [Permanent], Snooze for a [*SnoozeError], and RetryAfter with the attempt's
// Delay for any other error.
func (b Backoff) Outcome(attempt int, err error) Outcome {
	if err == nil {
		return Ack()
	}
	var snooze *SnoozeError
	switch {
	case IsPermanent(err):
		return DeadLetter(err)
	case errors.As(err, &snooze):
		return Snooze(snooze.Delay)
	default:
		return RetryAfter(b.Delay(attempt), err)
	}
}

// bound returns the longest wait after the given attempt.
func (b Backoff) bound(attempt int) time.Duration {
	base := b.Base
	limit := b.Max
	factor := b.Factor
	if base == 0 {
		base = time.Second
	}
	if limit == 0 {
		limit = 5 * time.Minute
	}
	if factor == 0 {
		factor = 2
	}
	base = max(base, 0)
	limit = max(limit, 0)
	factor = max(factor, 1)
	grown := float64(base) * math.Pow(factor, float64(max(attempt, 1)-1))
	if !(grown < float64(limit)) { // also when it overflowed or is not a number
		return limit
	}
	return time.Duration(grown)
}

var zeroBackoff Backoff

// backoff returns Options.Backoff, or the zero Backoff outside a runtime.
func (d *Delivery) backoff() *Backoff {
	if s := d.state.sess; s != nil {
		return &s.sub.options.Backoff
	}
	return &zeroBackoff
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
		invalid.Fix = "lower Options.Backoff.Max or, on RabbitMQ, set the queue's Delay to rabbit.DelayLevels{}"
	default:
		if t.Delay == DelayInProcess && longest > maxOrderedHold && sub.firstTime("backoff") {
			sub.logger.Warn("long retry delays are held in memory", "longest", longest,
				"hint", "a restart ends them early, and more than MaxHeld of them stop the queue; "+
					"use rabbit.DelayLevels or Pulsar's DurableDelays, or else raise MaxHeld or lower Options.Backoff.Max")
		}
		return nil
	}
	return invalid
}
