package settle

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"
)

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
