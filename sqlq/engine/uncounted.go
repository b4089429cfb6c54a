package engine

import (
	"sync"
)

// uncounted are the attempts that a column does not know of: a row lock was lost, and
// before its attempt was counted somebody had locked the row again. Whoever has it in this process, or
// has it next, counts them with his own, so that a handler that costs its connection every
// time comes to its end, however many workers there are.
type uncounted struct {
	mu    sync.Mutex // guards byKey
	byKey map[attemptKey]int
}

// attemptKey is what is owed for a row as long as it has the attempt.
type attemptKey struct {
	queue   queueKey
	id      any
	attempt int64
}

// maxUncounted bounds what is kept: others may have counted by now, and nobody asks again.
const maxUncounted = 10_000

func attemptKeyOf(r *row) attemptKey { return attemptKey{r.sess.queue.key, mapKey(r.id), r.attempt} }

// add notes that an attempt of the row was lost.
func (d *uncounted) add(r *row) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byKey == nil {
		d.byKey = make(map[attemptKey]int)
	}
	of := attemptKeyOf(r)
	for old := range d.byKey {
		if len(d.byKey) < maxUncounted {
			break
		}
		delete(d.byKey, old)
	}
	d.byKey[of]++
}

// count returns what is owed for a row.
func (d *uncounted) count(r *row) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.byKey) == 0 {
		return 0
	}
	return d.byKey[attemptKeyOf(r)]
}

// pay notes that the column has counted one attempt. The rest is owed for the row as it is now: somebody may lock it before that is counted.
func (d *uncounted) pay(of attemptKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rest := d.byKey[of] - 1
	delete(d.byKey, of)
	if of.attempt++; rest > 0 {
		d.byKey[of] += rest
	}
}

// forget forgets a row that is counted, or gone.
func (d *uncounted) forget(of attemptKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.byKey, of)
}
