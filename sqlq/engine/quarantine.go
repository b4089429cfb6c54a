package engine

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/internal/throttle"
)

// quarantine are the rows of one queue that the database refuses something for, as this process knows them: how often each
// was put off, and until when. If the database takes not even that of a row, claims step over it.
type quarantine struct {
	some  atomic.Bool  // there are rows: who has none pays no more than a look at this
	count atomic.Int64 // how often one was put off

	mu   sync.Mutex // guards rows, and what is in them
	rows map[any]*quarantined
	told throttle.Gate // reports that there are too many
	past map[any]int   // how often rows were put off that there was no room for
	bare time.Time     // when there was last no room for one that only this process keeps from claims
}

// maxPast is how many rows past has.
const maxPast = 100_000

type quarantined struct {
	id     any
	times  int // it was put off
	state  quarantineState
	hidden bool      // the database does not keep it from claims
	from   time.Time // when claims may see it again, if it is not hidden
	until  time.Time // when it is tried again
	doubts int       // how often it alone was refused with an answer that may be about the server
}

type quarantineState uint8

const (
	stateOff     quarantineState = iota // put off
	stateRetried                        // a claim of its own is under way
	stateFree                           // claimed since, or only doubted: no claim leaves it out
)

// A row is put off for minPause, and twice as long each time, up to maxPause.
const (
	minPause = time.Second
	maxPause = 5 * time.Minute
)

func (o *quarantine) get(id any) *quarantined {
	key := mapKey(id)
	r := o.rows[key]
	if r == nil {
		if o.rows == nil {
			o.rows = make(map[any]*quarantined)
		}
		r = &quarantined{id: id, state: stateFree, times: o.past[key]}
		o.rows[key] = r
		o.some.Store(true)
	}
	return r
}

// pause returns for how long a row is put off now.
func (o *quarantine) pause(id any) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	times := o.past[mapKey(id)]
	if r := o.rows[mapKey(id)]; r != nil {
		times = r.times
	}
	return backoff.Double(minPause, maxPause, times)
}

// putOff notes that a row was put off for a pause, from the given time on. It is hidden if the database did not take that. Of those
// that are known it keeps up to most, and reports now and then that they are so many.
func (o *quarantine) putOff(id any, from time.Time, pause time.Duration, hidden bool, most int) (full bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.count.Add(1)
	r := o.get(id)
	r.times++
	r.state, r.hidden, r.doubts = stateOff, hidden, 0
	r.from, r.until = from.Add(pause), time.Now().Add(pause)
	return o.bound(r, most)
}

// rest notes that a row is not claimed for a pause, though nothing was refused for it. Like putOff it keeps up to most.
func (o *quarantine) rest(id any, pause time.Duration, most int) (full bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.get(id)
	r.state, r.hidden, r.until = stateOff, true, time.Now().Add(pause)
	return o.bound(r, most)
}

// bound keeps the rows to most, r among them, and reports now and then that there are more. The caller holds mu.
func (o *quarantine) bound(r *quarantined, most int) (full bool) {
	if len(o.rows) <= most {
		return false
	}
	// The one that would be tried next goes: claims will see it a little sooner.
	var next *quarantined
	for _, other := range o.rows {
		if other != r && (next == nil || other.until.Before(next.until)) {
			next = other
		}
	}
	if next != nil {
		o.drop(next)
	}
	return o.told.Allow(maxPause)
}

// drop makes room. How often the row was put off is kept, so that its pauses grow. The caller holds mu.
func (o *quarantine) drop(r *quarantined) {
	key := mapKey(r.id)
	delete(o.rows, key)
	if r.hidden {
		o.bare = time.Now()
	}
	if len(o.past) >= maxPast {
		clear(o.past)
	}
	if o.past == nil {
		o.past = make(map[any]int)
	}
	o.past[key] = r.times
}

// overflows reports whether claims find again what was just hidden from them, so that they would never come to an end.
func (o *quarantine) overflows() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return time.Since(o.bare) < minPause
}

// doubt notes that a row was refused while nothing tells whether the server does that to all, and returns how often that was.
func (o *quarantine) doubt(id any) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.get(id)
	r.doubts++
	r.until = time.Now()
	return r.doubts
}

// isOff reports whether a row is put off now.
func (o *quarantine) isOff(id any) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.rows[mapKey(id)]
	return r != nil && r.state == stateOff
}

// forget says that a row is refused nothing any more, or that it is gone.
func (o *quarantine) forget(id any) {
	if !o.some.Load() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.rows, mapKey(id))
	delete(o.past, mapKey(id))
	o.some.Store(len(o.rows) > 0)
}

// free says that rows were claimed, or are somebody else's, but for those that were just put off. What is known of them stays until they are settled.
func (o *quarantine) free(ids []any) {
	if !o.some.Load() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, id := range ids {
		if r := o.rows[mapKey(id)]; r != nil && r.state != stateOff {
			r.state, r.hidden = stateFree, false
		}
	}
}

// due returns up to n rows whose pause is over, for a claim of their own.
func (o *quarantine) due(n int) (ids []any) {
	if !o.some.Load() {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	for _, r := range o.rows {
		if len(ids) == n {
			break
		}
		if r.state == stateOff && !now.Before(r.until) {
			r.state = stateRetried
			ids = append(ids, r.id)
		}
	}
	return ids
}

// retryLater has rows tried a little later whose claim came to no end.
func (o *quarantine) retryLater(ids []any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, id := range ids {
		if r := o.rows[mapKey(id)]; r != nil && r.state == stateRetried {
			r.state, r.until = stateOff, time.Now().Add(minPause)
		}
	}
}

// excluded returns the rows that claims have to leave out now.
func (o *quarantine) excluded() (ids []any) {
	if !o.some.Load() {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	for key, r := range o.rows {
		switch {
		case r.state == stateFree:
			if now.Sub(r.until) > 2*maxPause { // it is another's by now, or was settled elsewhere
				delete(o.rows, key)
			}
		case r.state == stateRetried, r.hidden, !now.Before(r.from):
			ids = append(ids, r.id)
		}
	}
	o.some.Store(len(o.rows) > 0)
	return ids
}

// next returns how long it is until a row is to be tried again; far if there is none.
func (o *quarantine) next() time.Duration {
	if !o.some.Load() {
		return far
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	wait := far
	for _, r := range o.rows {
		if r.state == stateOff {
			wait = min(wait, max(0, time.Until(r.until)))
		}
	}
	return wait
}

// quarantines are those of each queue.
type quarantines struct {
	mu sync.Mutex // guards of
	of map[queueKey]*quarantine
}

func (o *quarantines) queue(l queueKey) *quarantine {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.of == nil {
		o.of = make(map[queueKey]*quarantine)
	}
	if o.of[l] == nil {
		o.of[l] = &quarantine{}
	}
	return o.of[l]
}
