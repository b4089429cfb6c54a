package settle

import (
	"fmt"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/backoff"
)

// recall is what a process remembers of messages that come again: how often each was retried
// at once, and why an attempt of it was not settled. It remembers the last few thousand, by a hash.
type recall struct {
	used atomic.Bool // something is remembered

	mu          sync.Mutex // guards what follows
	now, before map[uint64]recalled
	changed     time.Time
}

type recalled struct {
	turns   int   // retries at once, one after the other
	attempt int   // that of the last one
	why     error // why its last attempt was not settled; nil: it was
}

const (
	maxRecalled = 4096             // messages in each of the two generations
	recallTime  = 10 * time.Minute // without a change; then all is forgotten: many have ended elsewhere
	recallBody  = 1 << 10          // bytes of a body that tell a message without an ID
)

var recallSeed = maphash.MakeSeed()

// recallKey is what a message is known by. As long as anything is remembered, the acknowledgement of what may have come before asks for it.
func recallKey(d *Delivery) uint64 {
	var h maphash.Hash
	h.SetSeed(recallSeed)
	_, _ = h.WriteString(d.ID)
	_ = h.WriteByte(0)
	_, _ = h.WriteString(d.Key)
	if d.ID == "" {
		maphash.WriteComparable(&h, len(d.Body))
		_, _ = h.Write(d.Body[:min(len(d.Body), recallBody)])
	}
	return h.Sum64()
}

// change changes what is remembered of d and returns what that is now.
func (r *recall) change(d *Delivery, by func(*recalled)) recalled {
	key := recallKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	one, known := r.now[key]
	if !known {
		one = r.before[key]
	}
	if len(r.now) >= maxRecalled {
		r.before, r.now = r.now, nil
	}
	if r.now == nil {
		r.now = make(map[uint64]recalled)
	}
	by(&one)
	r.now[key], r.changed = one, time.Now()
	r.used.Store(true)
	return one
}

// of returns what is remembered of d.
func (r *recall) of(d *Delivery) recalled {
	if !r.used.Load() {
		return recalled{}
	}
	key := recallKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	if one, known := r.now[key]; known {
		return one
	}
	return r.before[key]
}

// forget forgets d, which has ended.
func (r *recall) forget(d *Delivery) {
	if !r.used.Load() {
		return
	}
	key := recallKey(d)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.now, key)
	delete(r.before, key)
	if time.Since(r.changed) > recallTime {
		r.now, r.before = nil, nil
	}
	if len(r.now)+len(r.before) == 0 {
		r.used.Store(false)
	}
}

const (
	freeTurns = 5 // retries at once, before they are paced
	firstPace = 50 * time.Millisecond
	maxPace   = 10 * time.Second
)

// pace is how long a message waits that was retried at once so many times: nothing for the
// first few, then 50 ms, doubling to 10 s.
func pace(turns int) time.Duration {
	if turns <= freeTurns {
		return 0
	}
	return backoff.Double(firstPace, maxPace, turns-freeTurns-1)
}

// paced slows down a retry at once that no cap will end: there is none, or the attempts of the message do not count up to it, because something keeps
// the source from writing them down.
func (sub *Subscription) paced(d *Delivery, made decision, age time.Duration, t Traits) decision {
	capped := sub.reg.MaxAttempts > 0
	if sub.options.NoPacing || made.verdict.Action != ActionRetry || capped && d.ID == "" { // which may be one of several that look alike
		return made
	}
	if made.hold > 0 || made.verdict.Delay > 0 {
		sub.recall.forget(d)
		return made
	}
	wait := pace(sub.recall.change(d, func(r *recalled) {
		if capped && d.Attempt > r.attempt {
			r.turns = 0
		}
		r.turns++
		r.attempt = d.Attempt
	}).turns)
	if wait == 0 {
		return made
	}
	return made.after(wait, age, t)
}

// pastCap is the verdict for a delivery that is past its cap when it arrives. Its cause has the
// reason why the last attempt was not settled, if this process knows it.
func (sub *Subscription) pastCap(d *Delivery) Verdict {
	cause := ErrTooManyAttempts
	if why := sub.recall.of(d).why; why != nil {
		cause = fmt.Errorf("%w; %w", cause, why)
	}
	return Verdict{Action: ActionDeadLetter, Cause: cause}
}
