package consume

import (
	"sync"
	"time"
)

const (
	// lullAfterRows is the length of a lull after a claim that found rows.
	lullAfterRows = 100 * time.Millisecond
	// lullAfterMiss is shorter, because the notification may have announced a delayed row.
	lullAfterMiss = 20 * time.Millisecond
)

// lull saves the empty claim and the poll that would follow each job of a nearly empty queue. If a
// consumer has just been idle, and a claim returns fewer rows than it asked for, the consumer waits for
// the next wake-up without a query. It polls only if none arrives during the lull. While notifications
// arrive, it leaves even that poll to the table poller.
type lull struct {
	mu    sync.Mutex // guards the fields below
	woke  time.Time  // when the consumer last stopped waiting
	until time.Time
	ends  int // the number of calls of end
}

// left returns the remaining time, which is not positive without a lull.
func (l *lull) left() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Until(l.until)
}

// awake records that the consumer has stopped waiting.
func (l *lull) awake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.woke = time.Now()
}

// claiming returns the argument for begin, and reports whether the consumer has just been idle.
func (l *lull) claiming() (ends int, wasIdle bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ends, time.Since(l.woke) < lullAfterRows
}

// begin starts a lull after a claim, unless a concurrent claim has called end.
func (l *lull) begin(ends int, length time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if ends == l.ends {
		l.until = time.Now().Add(length)
	}
}

// end records that a claim may have left rows behind, and reports whether that has ended a lull.
func (l *lull) end() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	ended := time.Now().Before(l.until)
	l.ends++
	l.until = time.Time{}
	return ended
}
