package consume

import (
	"sync"
	"sync/atomic"
	"time"
)

// This file decides which consumers answer a notification, so that idle processes get the row and the
// cost does not grow with their number.
//
// An active consumer answers after a delay that grows with its running jobs. One that keeps losing goes
// on standby: it answers with a deferred poll, until it claims or finishes a job. Each row has a winner,
// so some consumer stays active. If that one is busy, it calls the others. If it dies, their polls find
// the rows.

const (
	// standbyAfter is the number of consecutive empty claims that put a consumer on standby.
	standbyAfter = 3
	// standbyPoll is the longest time that a consumer on standby defers a notification.
	standbyPoll = 500 * time.Millisecond
	// quietAfter is the time without notifications after which every consumer answers the next.
	quietAfter = time.Second
	// delayStep is what each running job adds to the delay of an answer, up to maxCountedJobs.
	delayStep      = 5 * time.Millisecond
	maxCountedJobs = 4
	// longJob is the running time from which a job is worth the empty claims of a call for help.
	longJob = 50 * time.Millisecond
	// answersAfterLongJob replaces standbyAfter after such a job, so that several idle consumers are active.
	answersAfterLongJob = 6
	// helpEvery is the minimum interval between such calls, by any process.
	helpEvery = 250 * time.Millisecond
	// helpPrefix precedes the group in such a call.
	helpPrefix = "\x02"
)

// load describes the running jobs of a consumer.
type load struct {
	running int  // at most maxCountedJobs
	long    bool // one has run for longJob
}

// delay returns how long an active consumer leaves a new row to consumers with fewer running jobs.
func (l load) delay() time.Duration {
	if l.running == 0 {
		return 0
	}
	return time.Duration(1+l.running) * delayStep
}

// standby decides whether a consumer answers a notification with a claim. The zero value is active.
type standby struct {
	ringHelp  func()       // nil without a Bell
	receivers atomic.Int32 // running calls of Receive, each of which has a free worker

	mu         sync.Mutex // guards the fields below
	misses     int        // consecutive claims that answered a notification and found nothing
	load       load       // at the last notification or successful claim
	heard      time.Time  // the last notification
	helped     time.Time  // the last call for help
	unanswered bool       // from a notification until the next claim
}

// notified records a notification, and reports whether to defer it. stuck reports that it is the first
// that finds no free worker. committed is false if the row may not be visible yet, so that an empty claim
// means nothing.
func (s *standby) notified(committed bool, now load) (deferred, stuck bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setLoad(now)
	deferred = s.misses >= standbyAfter && time.Since(s.heard) < quietAfter
	s.heard = time.Now()
	if committed && !deferred && !s.unanswered {
		s.unanswered = true
		stuck = s.misses < standbyAfter && s.receivers.Load() == 0
	}
	return deferred, stuck
}

// setLoad ends the standby if a job has finished. The caller holds mu.
func (s *standby) setLoad(now load) {
	switch {
	case now.running >= s.load.running:
	case s.load.long:
		s.misses = standbyAfter - answersAfterLongJob
	default:
		s.resume()
	}
	s.load = now
}

// resume lets the consumer answer at least two more notifications. The first may only repeat what it
// knows, such as a job that its own process enqueued. The caller holds mu.
func (s *standby) resume() { s.misses = min(s.misses, standbyAfter-2) }

// callHelp makes all consumers answer, unless somebody has just done so.
func (s *standby) callHelp() {
	s.mu.Lock()
	call := s.ringHelp != nil && time.Since(s.helped) >= helpEvery
	if call {
		s.helped = time.Now()
	}
	s.mu.Unlock()
	if call {
		s.ringHelp()
	}
}

// called records a call for help.
func (s *standby) called() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.helped = time.Now()
	s.resume()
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
	answers = s.unanswered
	s.unanswered = false
	return answers
}

// missed records that such a claim found nothing.
func (s *standby) missed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.misses = min(s.misses+1, standbyAfter)
}

// excuse cancels the miss that a delayed row causes, and reports whether the consumer is active. Such a
// row has no winner, so a few of them would put every consumer on standby.
func (s *standby) excuse() (active bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.misses >= standbyAfter {
		return time.Since(s.heard) >= quietAfter
	}
	s.misses = max(s.misses-1, -1)
	return true
}

// won records a claim that found rows, and reports whether a notification has arrived during it.
func (s *standby) won(now load) (more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.load = now
	if s.misses >= standbyAfter {
		s.resume()
	} else {
		s.misses = 0
	}
	return s.unanswered
}

// activate ends the standby.
func (s *standby) activate() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.misses = 0
}
