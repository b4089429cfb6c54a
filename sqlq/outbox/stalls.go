package outbox

import (
	"cmp"
	"maps"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// stalls tracks the destinations whose publishes are slow or fail, and limits the records that wait for
// them in the background; see publish_background.go. The lanes of a session share it.
type stalls struct {
	queues router        // nil unless the publisher is the result of ByQueue
	limit  load          // for each queue that may be skipped, and for all others together
	memory time.Duration // how long a failure outweighs successes, as from a topic's other partitions

	mu      sync.Mutex        // guards the fields below
	byTo    map[string]*stall // by Message.To
	total   load              // in the background
	first   string            // the first To that was published
	several bool              // the relay has more than one destination
}

// stall is the state of a stalled destination.
type stall struct {
	load            // in the background
	slow  bool      // its last call succeeded
	since time.Time // when it stalled, or last accepted a record
	last  time.Time // when a call was last slow or failed
}

// load is an amount of records in memory.
type load struct {
	records int
	bytes   int64
}

// maxStalls limits the destinations that are tracked. A lane waits for any others itself.
const maxStalls = 64

// newStalls returns the stalls of a session with n lanes. It returns nil for a publisher with one queue, and
// for a custom one, which may rely on the lanes to limit its concurrent calls.
func (r *Relay) newStalls(n int) *stalls {
	queues, _ := r.Publisher.(router)
	_, ofBroker := r.Publisher.(interface{ Destination() settle.Place })
	if len(queues) < 2 && !ofBroker {
		return nil
	}
	return &stalls{
		queues: queues, limit: load{n * r.Batch, int64(n) * maxBodies}, memory: r.PublishTimeout,
		byTo: make(map[string]*stall), several: queues != nil,
	}
}

// hasSeveral notes the destinations of records, and reports whether the relay has had more than one.
func (st *stalls) hasSeveral(records []*record) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, r := range records {
		st.first = cmp.Or(st.first, r.message.To)
		st.several = st.several || r.message.To != st.first
	}
	return st.several
}

// has reports whether a destination is stalled.
func (st *stalls) has(to string) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.byTo[to] != nil
}

// mark records that a destination is stalled. It returns nil if too many are. The caller holds mu.
func (st *stalls) mark(to string) *stall {
	if st.byTo[to] == nil {
		maps.DeleteFunc(st.byTo, func(_ string, one *stall) bool { return len(st.byTo) == maxStalls && st.isOver(one) })
		if len(st.byTo) == maxStalls {
			return nil
		}
		st.byTo[to] = &stall{since: time.Now()}
	}
	st.byTo[to].last = time.Now()
	return st.byTo[to]
}

// isOver reports whether a stall may be forgotten. The caller holds mu.
func (st *stalls) isOver(one *stall) bool { return time.Since(one.last) > st.memory }

// observe records the results of a call.
func (st *stalls) observe(c *call) {
	late := time.Since(c.began) >= lanePatience
	st.mu.Lock()
	defer st.mu.Unlock()
	for i, r := range c.records {
		to := r.message.To
		result := classify(c.errs[i])
		answered := result == resultAccepted || result == resultInvalid || result == resultRejected
		one := st.byTo[to]
		if late || !answered && !isUnreachable(c.errs[i]) { // the lanes back off from an unreachable broker
			one = st.mark(to)
		}
		if one == nil {
			continue
		}
		one.slow = answered
		if answered {
			one.since = time.Now()
		}
		if st.isOver(one) {
			delete(st.byTo, to)
		}
	}
}

// reserve counts records against the destinations of a call until release is called. It returns nil if the
// lane must wait for the call itself.
func (st *stalls) reserve(c *call, records []*record) (release func()) {
	st.mu.Lock()
	defer st.mu.Unlock()
	all := map[*load]bool{&st.total: true}
	for _, r := range c.records {
		one := st.byTo[r.message.To]
		if one == nil || !c.stalled {
			one = st.mark(r.message.To)
		}
		if one == nil || st.isFull(st.total) && !st.maySkip(one) { // more calls could overload a slow broker
			return nil
		}
		all[&one.load] = true
	}
	var bytes int64
	for _, r := range records {
		bytes += r.size
	}
	for one := range all {
		one.records += len(records)
		one.bytes += bytes
	}
	return func() {
		st.mu.Lock()
		defer st.mu.Unlock()
		for one := range all {
			one.records -= len(records)
			one.bytes -= bytes
		}
	}
}

// deferral returns how long to defer a record without trying it, or 0 to publish it.
func (st *stalls) deferral(to string) time.Duration {
	st.mu.Lock()
	defer st.mu.Unlock()
	one := st.byTo[to]
	if one == nil || !st.isFull(one.load) || !st.maySkip(one) {
		return 0
	}
	return min(max(time.Since(one.since), lanePatience), maxDeferral)
}

// isFull reports whether a load has reached the limit.
func (st *stalls) isFull(one load) bool {
	return one.records >= st.limit.records || one.bytes >= st.limit.bytes
}

// maySkip reports whether a destination's backlog is worth skipping, which writes each of its rows. It is not
// if the destination is merely slow, or if no other queue works. The caller holds mu.
func (st *stalls) maySkip(one *stall) bool {
	if one.slow {
		return false
	}
	for name := range st.queues {
		if other := st.byTo[name]; other == nil || other.slow {
			return true
		}
	}
	return false
}
