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
)

// This file has what a retry needs: the backoff before it, and the history of earlier retries.
// decide.go applies both to an outcome.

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

	preset bool // it comes from JobOptions, so an unchanged Max is not the caller's choice
}

// jobBackoff is the Backoff of JobOptions.
var jobBackoff = Backoff{Base: 2 * time.Second, Max: 4 * time.Hour, Min: time.Second, preset: true}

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

// Backoff returns Options.Backoff, or the zero Backoff outside a runtime.
func (d *Delivery) Backoff() Backoff {
	if s := d.state.sess; s != nil {
		return s.sub.options.Backoff
	}
	return zeroBackoff
}

// RetryDelay returns how long the message waits if this attempt fails: the backoff of its job type, or else
// Options.Backoff. It is 0 for the last attempt. A source uses it when an ack fails with the handler's transaction.
func (d *Delivery) RetryDelay() time.Duration {
	if d.state.sess == nil || d.Final && d.countedAttempt() == d.Attempt {
		return 0
	}
	return Outcome{}.withBackoff(d).delay
}

// checkBackoff returns a ConfigError if a session cannot apply the delays of Options.Backoff. It also
// rejects the hours of JobOptions if they would be spent in memory, where they can stop the queue.
func (sub *Subscription) checkBackoff(t Traits) error {
	o := &sub.options
	if o.Backoff == zeroBackoff || sub.reg.MaxAttempts == 1 {
		return nil
	}
	longest := o.Backoff.bound(cmp.Or(sub.reg.MaxAttempts, math.MaxInt32) - 1)
	isDefault := o.Backoff.preset && o.Backoff.Max == jobBackoff.Max
	invalid := &ConfigError{Source: sub.name, Setting: "Backoff"}
	switch {
	case t.Delay == NoDelay:
		invalid.Reason = "the queue does not support retry delays"
		invalid.Fix = "give a RabbitMQ queue a Delay or a queue table a due time, or remove Options.Backoff"
	case t.Delay == DelayInProcess && !t.LongHolds && isDefault && longest > maxOrderedHold:
		invalid.Reason = fmt.Sprintf("by default a retry waits up to %v, but this source holds delays in memory, "+
			"where they fill its prefetch and end at a restart", longest)
		invalid.Fix = "store delays on the server, with a broker's Jobs, rabbit.DelayLevels, Pulsar's DurableDelays or a table's RetryAfter column; " +
			"or set Options.Backoff.Max, for example to 5 minutes"
	default:
		return nil
	}
	return invalid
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

// recordHistory updates the retry history with the result of a settlement. It stores a failure for
// the cause of a later dead letter, and forgets a completed message.
func (sub *Subscription) recordHistory(d *Delivery, err error) {
	v := &d.state.verdict
	switch {
	case err == nil && v.Action != ActionRetry && v.Action != ActionRelease && v.Action != ActionSnooze:
		if sub.reg.MaxAttempts == 0 || d.Attempt > 1 { // a first attempt has no entry, so skip the hash
			sub.history.forget(d)
		}
	// Only overLimitVerdict reads the error, so it is not needed without an attempt limit.
	case err != nil && sub.reg.MaxAttempts > 0 && v.Action != ActionRelease && !d.state.predecided:
		why := fmt.Errorf("its %s was not settled: %w", v, err)
		if v.Cause != nil {
			why = fmt.Errorf("%w; handler error: %w", why, v.Cause)
		}
		sub.history.update(d, func(r *historyEntry) { r.settleErr = why })
	}
}
