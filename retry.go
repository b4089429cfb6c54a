package settle

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/internal/typed"
)

// This file converts a handler's outcome to a verdict. It applies the attempt limit, chooses the
// delay and whether the message keeps its position in an ordered queue, and slows down hot retry
// loops.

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

func init() {
	typed.Mark = func(d any, p *typed.Policy) { d.(*Delivery).state.policy.Store(p) }
	typed.Backoff = func(d any) any { return d.(*Delivery).backoff() }
	typed.AttemptLimit = func(d any) int {
		if s := d.(*Delivery).state.sess; s != nil {
			return s.sub.reg.MaxAttempts
		}
		return 0
	}
	typed.AttemptLimits = func(s any) (int, typed.Types) {
		sub := s.(*Subscription)
		if source, ok := sub.source.(interface{ JobRoutes() typed.Routes }); ok {
			return sub.options.MaxAttempts, source.JobRoutes().Types
		}
		return sub.options.MaxAttempts, sub.routes.Types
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

// retryHistory tracks the recently redelivered messages of a subscription, by hash. It counts their
// immediate retries, so that hot retry loops can be slowed down, and records why an attempt was not
// settled. It keeps the last few thousand messages, in two generations.
type retryHistory struct {
	used atomic.Bool // false while the history is empty

	mu                sync.Mutex // guards the fields below
	current, previous map[uint64]historyEntry
	changed           time.Time
}

type historyEntry struct {
	retries   int   // consecutive immediate retries
	attempt   int   // the attempt number of the last retry
	settleErr error // why the last attempt was not settled, or nil
}

const (
	maxHistory   = 4096             // messages in each of the two generations
	historyTTL   = 10 * time.Minute // then an unchanged history is cleared; its messages ended elsewhere
	keyBodyBytes = 1 << 10          // how much of the body identifies a message without an ID
)

var keySeed = maphash.MakeSeed()

// messageKey returns the hash that identifies a message. It must be fast: while the history is not
// empty, it runs for every ack of a message that may have been redelivered.
func messageKey(d *Delivery) uint64 {
	var h maphash.Hash
	h.SetSeed(keySeed)
	_, _ = h.WriteString(d.ID)
	_ = h.WriteByte(0)
	_, _ = h.WriteString(d.Key)
	if d.ID == "" {
		maphash.WriteComparable(&h, len(d.Body))
		_, _ = h.Write(d.Body[:min(len(d.Body), keyBodyBytes)])
	}
	return h.Sum64()
}

// update applies by to the entry of d and returns the result.
func (r *retryHistory) update(d *Delivery, by func(*historyEntry)) historyEntry {
	key := messageKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	entry, known := r.current[key]
	if !known {
		entry = r.previous[key]
	}
	if len(r.current) >= maxHistory {
		r.previous = r.current
		r.current = nil
	}
	if r.current == nil {
		r.current = make(map[uint64]historyEntry)
	}
	by(&entry)
	r.current[key] = entry
	r.changed = time.Now()
	r.used.Store(true)
	return entry
}

// get returns the entry of d, or the zero entry.
func (r *retryHistory) get(d *Delivery) historyEntry {
	if !r.used.Load() {
		return historyEntry{}
	}
	key := messageKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	if entry, known := r.current[key]; known {
		return entry
	}
	return r.previous[key]
}

// forget removes the entry of d.
func (r *retryHistory) forget(d *Delivery) {
	if !r.used.Load() {
		return
	}
	key := messageKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.current, key)
	delete(r.previous, key)
	if time.Since(r.changed) > historyTTL {
		r.current = nil
		r.previous = nil
	}
	if len(r.current)+len(r.previous) == 0 {
		r.used.Store(false)
	}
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
	if made.hold > 0 || made.verdict.Delay > 0 {
		sub.history.forget(d)
		return made
	}
	wait := pace(sub.history.update(d, func(r *historyEntry) {
		if hasLimit && d.Attempt > r.attempt {
			r.retries = 0
		}
		r.retries++
		r.attempt = d.Attempt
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
	}
	return Verdict{Action: ActionDeadLetter, Cause: cause}
}
