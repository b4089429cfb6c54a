package settle

import (
	"errors"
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

// faultDelay is the shortest delay after a panic or a zero outcome if there is no attempt limit.
const faultDelay = time.Second

// decision is the result of decide: a verdict, and how long to wait before settling it.
type decision struct {
	verdict  Verdict
	hold     time.Duration // how long the runtime holds the delivery first
	tooLong  time.Duration // the requested delay, if the source cannot apply it
	delayErr error         // ErrDelayTooLong or ErrNoDelay, if tooLong is set
}

// decide converts an outcome to a verdict. It applies the attempt limit, and then chooses whether
// the source or the runtime waits out a delay. age is the time since the delivery was received.
func decide(o Outcome, attempt int, age time.Duration, limit int, t Traits) decision {
	switch o.kind {
	case outcomeAck:
		return decision{verdict: Verdict{Action: ActionAck}}
	case outcomeDrop:
		return decision{verdict: Verdict{Action: ActionDrop, Cause: o.Cause()}}
	case outcomeDeadLetter:
		return decision{verdict: Verdict{Action: ActionDeadLetter, Cause: o.Cause()}}
	case outcomeEvent:
		return decision{verdict: Verdict{Action: ActionEvent, Event: o.Event()}}
	case outcomeSnooze:
		return postpone(Verdict{Action: ActionSnooze}, o.delay, age, t)
	}

	// The attempt failed: Retry, RetryAfter, a panic or the zero Outcome.
	cause := o.Cause()
	delay := o.delay
	if o.kind == outcomeNone && cause == nil {
		cause = ErrNoOutcome
	}
	if limit > 0 && attempt >= limit {
		return decision{verdict: Verdict{Action: ActionDeadLetter, Cause: cause}}
	}
	retry := decision{verdict: Verdict{Action: ActionRetry, Cause: cause}}
	if limit == 0 && o.faulty() {
		delay = max(delay, faultDelay) // nothing else would slow it down
	}
	if delay <= 0 {
		return retry
	}
	if o.faulty() {
		if retry = retry.afterFault(delay, age, t); max(retry.hold, retry.verdict.Delay) < o.delay {
			retry.tooLong = o.delay
			retry.delayErr = ErrDelayTooLong
		}
		return retry
	}
	waited := delay
	if t.Delay == DelayInProcess {
		waited = saturatingAdd(delay, age)
	}
	switch {
	case t.Delay == NoDelay:
		retry.tooLong = delay
		retry.delayErr = ErrNoDelay
	case t.LongestDelay > 0 && waited >= t.LongestDelay:
		retry.tooLong = delay
		retry.delayErr = ErrDelayTooLong
	case t.Delay == DelayBySource:
		retry.verdict.Delay = delay
	default:
		retry.hold = delay
	}
	return retry
}

// withDelay delays the verdict by wait, or by as much as the source allows. If the source has no
// delays, it paces the message or the runtime holds it. A Whole group is a transaction, and is held
// for at most faultDelay.
func (d decision) withDelay(wait, age time.Duration, t Traits) decision {
	switch {
	case t.Delay == DelayBySource, t.Paces:
		if t.Delay == DelayBySource && t.LongestDelay > 0 && wait >= t.LongestDelay {
			wait = t.LongestDelay / 2
		}
		d.verdict.Delay = wait
		return d
	case t.Whole:
		wait = min(wait, faultDelay)
	}
	if t.LongestDelay > 0 {
		wait = min(wait, max(0, t.LongestDelay-age)/2)
	}
	d.hold = wait
	return d
}

// overLimit reports whether a delivery arrived with an attempt above the limit. It is then
// dead-lettered without reaching the handler.
func overLimit(attempt, limit int) bool { return limit > 0 && attempt > limit }

// isLastAttempt reports whether a failure of this attempt dead-letters the message.
func isLastAttempt(attempt, limit int) bool { return limit > 0 && attempt >= limit }

func saturatingAdd(a, b time.Duration) time.Duration {
	if sum := a + b; sum >= a || b < 0 {
		return sum
	}
	return math.MaxInt64
}

// isOwnershipLost reports whether err means that the session no longer owns the delivery.
func isOwnershipLost(err error) bool {
	return errors.Is(err, ErrLeaseLost) || errors.Is(err, ErrSessionLost)
}
