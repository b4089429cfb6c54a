package settle

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/util/backoff"
)

// This file converts a handler's outcome to a verdict. It applies the attempt limit, chooses the
// delay, and slows down hot retry loops.

// faultDelay is the shortest delay after a panic or a zero outcome if there is no attempt limit.
const faultDelay = time.Second

// decision is the result of decide: a verdict, and how long to wait before settling it.
type decision struct {
	verdict  Verdict
	hold     time.Duration // how long the runtime holds the delivery first
	whole    time.Duration // the whole delay, if the hold or the verdict's Delay is only its first step
	tooLong  time.Duration // the requested delay, if the source cannot apply it
	delayErr error         // ErrDelayTooLong or ErrNoDelay, if tooLong is set
}

// decide converts an outcome to a decision, and counts it in the breaker. A failure after the drain
// deadline is not the message's fault, so the message is released unless it starts only once.
func (w *worker) decide(d *Delivery, o Outcome) decision {
	s := d.state.sess
	if !o.isTerminal() {
		if record.Progressed(d.Native) { // its earlier retries were no hot loop
			w.sub.history.forget(d)
		}
		why := d.state.handlerCtx.endCause()
		if errors.Is(why, ErrCancelled) { // a cancellation is not a failure
			return decision{verdict: Verdict{Action: ActionDrop, Cause: why}}
		}
		if o.kind == outcomeSnooze { // neither a failure nor a success for the breaker
			if p := d.state.policy.Load(); p != nil && p.Unknown && d.Crashes > 0 && record.HasLease(d.Native) {
				// A snooze would reset the count, which tells a worker with the handler of the interruption.
				return postpone(Verdict{Action: ActionRelease, Cause: errCrashDeferral}, o.delay, d.age(), s.traits)
			}
			return decide(o, d.Attempt, d.age(), 0, s.traits)
		}
		if errors.Is(why, ErrPermitLost) {
			return decision{verdict: d.interrupted(why)}
		}
		if d.StartsOnce() && d.leaseLoss() != nil {
			return decision{verdict: d.interrupted(d.leaseLoss())}
		}
		if w.sub.drainExpired.Load() {
			return decision{verdict: d.interrupted(o.Cause())}
		}
	}
	var openFor time.Duration
	if w.sub.breaker.After > 0 && (o.isTerminal() || !d.wasTakenAway(o.Cause())) {
		if lasts, why := w.sub.recordOutcome(w.isTrial, !o.isTerminal(), o.Cause()); why != nil {
			// d opened the breaker.
			openFor = lasts
			w.breakerErr = why
		}
	}
	var age time.Duration
	if o.kind != outcomeAck {
		age = d.age()
	}
	limit := w.sub.attemptLimit(d)
	if d.Final && d.Attempt > 0 { // package job sets it for a type with a lower limit
		limit = d.Attempt
	}
	made := w.sub.paced(d, decide(o.withBackoff(d), d.countedAttempt(), age, limit, s.traits), age, s.traits)
	if openFor > 0 {
		made = made.afterBreakerPause(openFor, age, s.traits)
	}
	return made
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
		if retry = retry.afterFault(delay, age, t); retry.delay() < o.delay {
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
		if t.Paces {
			retry.verdict.Delay = delay
		}
	case t.LongestDelay > 0 && waited >= t.LongestDelay:
		retry = retry.withDelay(delay, age, t)
	case t.Delay == DelayBySource:
		retry.verdict.Delay = delay
	default:
		retry.hold = delay
	}
	return retry
}

// delay returns how long the message waits in all.
func (d decision) delay() time.Duration { return max(d.whole, d.hold, d.verdict.Delay) }

// withDelay delays the verdict by wait, in steps of half the source's LongestDelay if it needs them. If
// the source has no delays, it paces the message or the runtime holds it. A Whole group is a transaction,
// and is held for at most faultDelay.
func (d decision) withDelay(wait, age time.Duration, t Traits) decision {
	switch {
	case t.Delay == DelayBySource, t.Paces:
		if t.Delay == DelayBySource && t.LongestDelay > 0 && wait >= t.LongestDelay {
			d.whole = wait
			wait = t.LongestDelay / 2
		}
		d.verdict.Delay = wait
		return d
	case t.Whole:
		wait = min(wait, faultDelay)
	}
	if step := max(0, t.LongestDelay-age) / 2; t.LongestDelay > 0 && wait > step {
		d.whole = wait
		wait = step
	}
	d.hold = wait
	return d
}

// countedAttempt returns the attempt that decides the limit and the backoff of a failure. Attempts count from
// a job's last progress, so a run that has stored progress is attempt 1.
func (d *Delivery) countedAttempt() int {
	if d.Attempt > 1 && record.Progressed(d.Native) {
		return 1
	}
	return d.Attempt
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

// maxOrderedHold keeps a delivery that waits in the process well below a broker's consumer timeout.
const maxOrderedHold = 5 * time.Minute

// faulty reports whether the handler panicked or decided nothing.
func (o Outcome) faulty() bool { return o.kind == outcomeNone || o.kind == outcomePanic }

// withBackoff gives a faulty outcome the delay that an error would have: that of the job type of d,
// or else Options.Backoff. If Options.Backoff is set, it also delays a Retry.
func (o Outcome) withBackoff(d *Delivery) Outcome {
	if !o.faulty() && (o.Action() != ActionRetry || o.delay > 0 || d.Backoff() == zeroBackoff) {
		return o
	}
	if p := d.state.policy.Load(); p != nil && p.Backoff != nil {
		o.delay = p.Backoff(d.countedAttempt())
	} else {
		o.delay = d.Backoff().Delay(d.countedAttempt())
	}
	return o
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

const (
	unpacedRetries = 5 // immediate retries before pacing starts
	firstPace      = 50 * time.Millisecond
	maxPace        = 10 * time.Second
)

// pace returns the delay after the given number of immediate retries: none for the first few, then
// 50 ms, doubling up to 10 s.
func pace(retries int) time.Duration {
	if retries <= unpacedRetries {
		return 0
	}
	return backoff.Double(firstPace, maxPace, retries-unpacedRetries-1)
}

// paced delays an immediate retry that the attempt limit will not end. Either there is no limit, or
// the attempt number does not increase because the source cannot store it.
func (sub *Subscription) paced(d *Delivery, made decision, age time.Duration, t Traits) decision {
	hasLimit := sub.reg.MaxAttempts > 0
	// Without an ID, different messages may share a key, so an attempt limit is left to end the
	// loop.
	if sub.options.NoPacing || made.verdict.Action != ActionRetry || hasLimit && d.ID == "" {
		return made
	}
	if made.delay() > 0 {
		sub.history.forget(d)
		return made
	}
	wait := pace(sub.history.update(d, func(r *historyEntry) {
		if hasLimit && d.Attempt > r.attempt {
			r.retries = 0
		}
		r.retries++
		r.attempt = d.countedAttempt()
	}).retries)
	if wait == 0 {
		return made
	}
	return made.withDelay(wait, age, t)
}

// overLimitVerdict returns the verdict for a delivery that arrives with an attempt above
// MaxAttempts. Its cause includes why the last attempt was not settled, if this process knows.
func (sub *Subscription) overLimitVerdict(d *Delivery) Verdict {
	cause := ErrTooManyAttempts
	if why := sub.history.get(d).settleErr; why != nil {
		cause = fmt.Errorf("%w; %w", cause, why)
	} else if d.Attempt == 2 && d.claimIsItsStart() {
		cause = fmt.Errorf("%w; %w", cause, ErrInterrupted)
	}
	return Verdict{Action: ActionDeadLetter, Cause: cause}
}

// afterBreakerPause delays the immediate retry that opened the breaker until after the pause.
// Another message is then the trial, because this one may be a poison message. An Ordered source
// redelivers it first anyway, so there it gets no delay.
func (d decision) afterBreakerPause(openFor, age time.Duration, t Traits) decision {
	if d.verdict.Action != ActionRetry || d.delay() > 0 || t.Ordered {
		return d
	}
	return d.withDelay(openFor+firstPace, age, t)
}

// postpone returns the decision that applies v after the given delay, or as late as the source
// allows. age is how long ago the delivery was received.
func postpone(v Verdict, delay, age time.Duration, t Traits) decision {
	if !t.Snoozes { // the source gets a plain release, which has no delay
		t.Delay = DelayInProcess
		t.Paces = false
	}
	made := decision{verdict: v}.withDelay(delay, age, t)
	if made.delay() < delay && v.Action == ActionSnooze {
		made.tooLong = delay
		made.delayErr = ErrDelayTooLong
	}
	return made
}

// errNotDue is the cause of a release when a message has returned between two steps of its delay.
var errNotDue = errors.New("settle: the message's delay is not over")

// untilDue returns the decision for a delivery whose Due has not come: the next step of its delay.
func untilDue(d *Delivery) decision {
	return postpone(Verdict{Action: ActionRelease, Cause: errNotDue, Due: d.Due}, time.Until(d.Due), d.age(), d.state.sess.traits)
}

// isDeferral reports whether the runtime has postponed the message before its handler started.
func (v *Verdict) isDeferral() bool {
	return v.Cause == ErrLimited || v.Cause == errCrashDeferral || v.Cause == errNotDue
}

// forSource returns the verdict that a session with the given traits is asked to apply.
func (v Verdict) forSource(t *Traits) Verdict {
	switch {
	case v.Action == ActionSnooze && !t.Snoozes:
		v.Action = ActionRelease
	case v.Action == ActionRelease && t.Snoozes && v.isDeferral():
		v.Action = ActionSnooze
		v.Deferred = true
	}
	return v
}
