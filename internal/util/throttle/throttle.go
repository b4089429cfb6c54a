// Package throttle limits how often a recurring problem is logged. The zero value of each type is
// ready to use, and safe for concurrent use.
package throttle

import (
	"sync"
	"time"
)

// Gate throttles one kind of event.
type Gate struct {
	mu   sync.Mutex // guards last
	last time.Time
}

// Allow reports whether to log an event. It allows the first one, and then one per interval.
func (g *Gate) Allow(interval time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.last.IsZero() && time.Since(g.last) < interval {
		return false
	}
	g.last = time.Now()
	return true
}

// Reset makes the gate allow the next event.
func (g *Gate) Reset() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.last = time.Time{}
}

// Keyed counts and throttles events by key.
type Keyed struct {
	mu    sync.Mutex // guards byKey and the counts
	byKey map[string]*entry
}

type entry struct {
	gate  Gate
	count int
}

// Limits are the settings of a [Keyed].
type Limits struct {
	Interval time.Duration // between two allowed events of one key
	MaxKeys  int           // how many keys are kept apart
	Overflow string        // the key that replaces a new one beyond MaxKeys
}

// Add counts n events for key. It returns the key's total, which is at least 1, and reports
// whether to log it.
func (k *Keyed) Add(key string, n int, limits Limits) (total int, allow bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	e := k.byKey[key]
	if e == nil && len(k.byKey) >= limits.MaxKeys {
		key = limits.Overflow
		e = k.byKey[key]
	}
	if e == nil {
		if k.byKey == nil {
			k.byKey = make(map[string]*entry)
		}
		e = new(entry)
		k.byKey[key] = e
	}
	e.count = max(e.count+n, 1)
	return e.count, e.gate.Allow(limits.Interval)
}
