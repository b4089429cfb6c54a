package consume

import (
	"sync"
	"sync/atomic"
	"time"
)

// This file keeps the cost of a notification from growing with the number of processes.
//
// All idle consumers of a queue race for a new row. One that keeps losing goes on standby: it answers
// notifications with a deferred poll, until a claim of its own finds a row. Each row has a winner, so
// some consumer stays active. If that one is busy, it calls the others. If it dies, their polls find
// the rows.

const (
	// standbyAfter is the number of consecutive empty claims that put a consumer on standby.
	standbyAfter = 3
	// standbyPoll is the longest time that a consumer on standby defers a notification.
	standbyPoll = 500 * time.Millisecond
	// quietAfter is the time without notifications after which every consumer answers the next.
	quietAfter = time.Second
	// helpAfter is how long an active consumer may leave a notification unanswered before it calls
	// the others.
	helpAfter = 25 * time.Millisecond
	// helpEvery is the minimum interval between such calls, by any process.
	helpEvery = 250 * time.Millisecond
	// helpPrefix precedes the group in such a call. Older releases know no such queue, and ignore it.
	helpPrefix = "\x02"
	// delayedPrefix precedes the group in a second notification for a row that is not due yet.
	delayedPrefix = "\x03"
)

// standby decides whether a consumer answers a notification immediately. The zero value is active.
type standby struct {
	callHelp  func()       // nil without a Bell
	receivers atomic.Int32 // running calls of Receive, each of which has a free worker

	mu         sync.Mutex  // guards the fields below
	misses     int         // consecutive claims that answered a notification and found nothing
	heard      time.Time   // the last notification
	helped     time.Time   // the last call for help
	unanswered *time.Timer // non-nil from a notification until the next claim
}

// notified records a notification, and reports whether to defer it. committed is false if the row may
// not be visible yet, so that an empty claim means nothing.
func (s *standby) notified(committed bool) (deferred bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	deferred = s.misses >= standbyAfter && time.Since(s.heard) < quietAfter
	s.heard = time.Now()
	if committed && !deferred && s.unanswered == nil {
		s.unanswered = time.AfterFunc(helpAfter, s.overdue)
	}
	return deferred
}

// overdue calls the other consumers, unless somebody just has. A consumer with a free worker is only
// waiting for the database, which more claims would slow down further.
func (s *standby) overdue() {
	s.mu.Lock()
	call := s.unanswered != nil && s.misses < standbyAfter && time.Since(s.helped) >= helpEvery
	if call && s.receivers.Load() > 0 {
		call = false
		s.unanswered.Reset(helpAfter)
	}
	s.mu.Unlock()
	if call && s.callHelp != nil {
		s.callHelp()
	}
}

// called records a call for help.
func (s *standby) called() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.helped = time.Now()
}

// hears reports whether notifications are arriving.
func (s *standby) hears() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.heard) < quietAfter
}

// claiming records the start of a claim, and reports whether it answers a notification.
func (s *standby) claiming() (answers bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unanswered == nil {
		return false
	}
	s.unanswered.Stop()
	s.unanswered = nil
	return true
}

// missed records that such a claim found nothing.
func (s *standby) missed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.misses = min(s.misses+1, standbyAfter)
}

// excuse cancels the miss that a delayed row causes. Such a row has no winner, so a few of them would
// put every consumer on standby.
func (s *standby) excuse() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.misses < standbyAfter {
		s.misses = max(s.misses-1, -1)
	}
}

// won records a claim that found rows. A consumer on standby has usually won a job that its own process
// enqueued, so it returns to standby sooner. It still answers that job's notification and the next.
func (s *standby) won() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.misses >= standbyAfter {
		s.misses = standbyAfter - 2
	} else {
		s.misses = 0
	}
}

// activate ends the standby.
func (s *standby) activate() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.misses = 0
}
