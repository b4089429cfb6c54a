package outbox

import (
	"sync"
	"time"
)

// publishHistory tracks the publisher's results across batches, to distinguish a bad record from a broker
// that accepts nothing. All lanes share it, for one call of Serve.
type publishHistory struct {
	mu            sync.Mutex          // guards the fields below
	successes     int                 // the number of calls in which a record was accepted
	failingSince  time.Time           // when the outage began; zero if there is none
	logged        bool                // the outage was logged
	failures      map[string]*failure // by record id
	firstRejected string              // the first record rejected since the last success
	rejections    int                 // the number of rejections since the last success
	several       bool                // more than one record was rejected
}

// failure is the history of one record that was not accepted.
type failure struct {
	successes int // the history's successes at the record's last failure
	strikes   int // how often it failed while others were accepted
}

const (
	// maxFailures limits the number of records in the history.
	maxFailures = 10000
	// maxDeferral is the longest delay of a deferred record.
	maxDeferral = time.Minute
)

// recordSuccess records a success. It returns the length of the outage that ends, if that was logged.
func (st *publishHistory) recordSuccess() (outage time.Duration) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.logged {
		outage = time.Since(st.failingSince)
	}
	st.successes++
	st.failingSince = time.Time{}
	st.logged = false
	st.firstRejected = ""
	st.rejections = 0
	st.several = false
	return outage
}

// successCount returns the number of calls in which a record was accepted.
func (st *publishHistory) successCount() int {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.successes
}

// isFailing reports whether an outage has begun since the last success.
func (st *publishHistory) isFailing() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return !st.failingSince.IsZero()
}

// markLogged records that the outage was logged.
func (st *publishHistory) markLogged() {
	st.outage()
	st.mu.Lock()
	defer st.mu.Unlock()
	st.logged = !st.failingSince.IsZero()
}

// outage returns how long the publisher has accepted nothing. The first call starts that clock.
func (st *publishHistory) outage() time.Duration {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.failingSince.IsZero() {
		st.failingSince = time.Now()
	}
	return time.Since(st.failingSince)
}

// pause returns the delay of a deferred record. It equals the length of the outage, so it doubles
// with each try.
func (st *publishHistory) pause() time.Duration {
	return min(max(st.outage(), 2*minWait), maxDeferral)
}

// strike records a failed try. It counts as a strike if other records were accepted in the same
// call (othersAccepted) or since the last try. strike returns the record's strikes, and whether
// this try added one.
func (st *publishHistory) strike(id string, othersAccepted bool) (strikes int, fresh bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	t := st.failureOf(id)
	// If nothing was accepted, the broker may be at fault.
	if fresh = othersAccepted || st.successes > t.successes; fresh {
		t.strikes++
	}
	t.successes = st.successes
	return t.strikes, fresh
}

// recordRejection records a rejection. before is true if a later record of the same call was accepted.
func (st *publishHistory) recordRejection(id string, before bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	t := st.failureOf(id)
	t.successes = st.successes
	if before {
		t.successes--
		return
	}
	if st.firstRejected == "" {
		st.firstRejected = id
	}
	st.several = st.several || st.firstRejected != id
	st.rejections++
}

// failureOf returns a record's entry, and adds it if it is missing. The caller holds mu.
func (st *publishHistory) failureOf(id string) *failure {
	t := st.failures[id]
	if t != nil {
		return t
	}
	if st.failures == nil {
		st.failures = make(map[string]*failure)
	}
	if len(st.failures) >= maxFailures {
		for other := range st.failures { // evict any entry: the oldest may be the next to be tried
			delete(st.failures, other)
			break
		}
	}
	t = &failure{successes: st.successes}
	st.failures[id] = t
	return t
}

// succeededSince reports whether any record was accepted since this one last failed.
func (st *publishHistory) succeededSince(id string) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	t := st.failures[id]
	return t != nil && st.successes > t.successes
}

// forget removes a record from the history.
func (st *publishHistory) forget(id string) {
	st.mu.Lock()
	defer st.mu.Unlock()
	delete(st.failures, id)
}

// rejectsAll reports whether several records were rejected since the last success.
func (st *publishHistory) rejectsAll() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.several
}

// blamesOne reports whether only one record was rejected since the last success, and at least
// maxStrikes times. It then counts as at fault, although no other record confirms that.
func (st *publishHistory) blamesOne() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return !st.several && st.rejections >= maxStrikes
}
