package consume

import (
	"context"
	"sync"
	"time"
)

// sleeper is a session's wait for rows.
type sleeper struct {
	of        *core         // nil if it does not belong to a session
	expectFor time.Duration // how long it polls for an uncommitted row
	alone     bool          // it has no table poller
	standby   standby
	recheck   func(until time.Time) // see [tablePoller.recheck]; nil without a table poller

	ring chan struct{} // signalled when at changes

	mu            sync.Mutex // guards the fields below
	at            time.Time  // when to wake, or zero
	expected      time.Time  // when a transaction last inserted a row that may still commit, or zero
	found         bool       // a poll has found a row since then
	due           time.Time  // when the first known delayed row is due, or zero
	pollRequested bool       // the table poller found a row

	commitTime time.Duration // see [sleeper.polled]
}

func newSleeper() *sleeper { return &sleeper{ring: make(chan struct{}, 1), expectFor: never} }

// notify handles a notification. more is as in [database.Shared.WakeIf].
func (s *sleeper) notify(more bool) {
	busy := s.load()
	deferred, stuck := s.standby.notified(!more, busy)
	if deferred {
		s.pollLater(more)
		return
	}
	if stuck {
		s.standby.callHelp()
	}
	if more {
		s.expect(time.Now())
	}
	s.claimAt(time.Now().Add(busy.delay()))
}

// load returns the session's current load.
func (s *sleeper) load() load {
	if s.of == nil {
		return load{}
	}
	running, since := s.of.inFlight.Running(maxCountedJobs)
	return load{running: running, long: running > 0 && s.of.now()-since >= longJob}
}

// pollLater arranges a poll within standbyPoll. With more, polls continue for expectFor.
func (s *sleeper) pollLater(more bool) {
	now := time.Now()
	switch {
	case s.recheck != nil && more:
		s.recheck(now.Add(s.expectFor))
	case s.recheck != nil:
		s.recheck(now)
	case more:
		s.expect(now.Add(-standbyPoll)) // skips the shorter intervals
		fallthrough
	default:
		s.wakeAt(now.Add(standbyPoll))
	}
}

// noteDue records when a delayed row is due. Unlike at, that time outlasts an earlier wake-up.
func (s *sleeper) noteDue(at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.due.IsZero() || at.Before(s.due) {
		s.due = at
	}
}

// forgetDue is called before a poll, which finds the next delayed row.
func (s *sleeper) forgetDue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.due = time.Time{}
}

// untilDue returns the time until the first known delayed row is due, or never.
func (s *sleeper) untilDue() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.due.IsZero() {
		return never
	}
	return time.Until(s.due)
}

// sawRow records that a poll that began at the given time has found a new row.
func (s *sleeper) sawRow(began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.found = began.After(s.expected)
}

// wakeAt announces a row that is due at the given time.
func (s *sleeper) wakeAt(at time.Time) {
	if at.After(time.Now()) {
		s.noteDue(at)
	}
	s.claimAt(at)
}

// claimAt wakes the sleeper at the given time, unless it is woken sooner.
func (s *sleeper) claimAt(at time.Time) {
	s.mu.Lock()
	sooner := s.at.IsZero() || at.Before(s.at)
	if sooner {
		s.at = at
	}
	s.mu.Unlock()
	if sooner {
		s.wake()
	}
}

// pollNow ends the sleep as if it had timed out.
func (s *sleeper) pollNow() {
	s.mu.Lock()
	s.pollRequested = true
	s.mu.Unlock()
	s.wake()
}

// wake makes the sleeper re-read its wake-up time.
func (s *sleeper) wake() {
	select {
	case s.ring <- struct{}{}:
	default:
	}
}

// These bound the delay of the first poll for a row that a transaction inserted.
const (
	firstPoll    = time.Millisecond
	maxFirstPoll = 8 * time.Millisecond
)

// polled records how long a poll took. An insert and its commit need two such round trips, so an
// earlier poll would rarely find the row.
func (s *sleeper) polled(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.commitTime = min(2*took, maxFirstPoll)
}

// expect makes the sleeper poll repeatedly for a row that a transaction inserted at the given time.
func (s *sleeper) expect(at time.Time) {
	s.mu.Lock()
	s.expected = at
	s.found = false
	s.mu.Unlock()
	s.wake()
}

// expects reports whether a late commit may have added a row behind the cursor.
func (s *sleeper) expects(poll time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.expected) < poll
}

// next returns when a sleep that began at the given time ends without a wake-up. While a row is
// expected, the sleep lasts as long as the time since its insertion. A few polls thus find the row
// within twice its transaction's remaining duration. The table poller takes over once the sleep would
// reach expectFor.
func (s *sleeper) next(began, until time.Time) time.Time {
	from := began
	if s.expected.After(began) {
		from = s.expected
	}
	pause := max(from.Sub(s.expected), firstPoll, s.commitTime)
	if s.found { // probably the expected row, but another transaction may still be open
		pause = max(pause, min(8*pause, standbyPoll))
	}
	if pause >= s.expectFor {
		return until
	}
	if again := from.Add(pause); again.Before(until) {
		return again
	}
	return until
}

// clear discards past wake-ups, because the session is about to poll.
func (s *sleeper) clear() {
	s.mu.Lock()
	if !s.at.IsZero() && !s.at.After(time.Now()) {
		s.at = time.Time{}
	}
	s.mu.Unlock()
}

// sleep waits until the given time, an expected row or a wake-up, and reports whether it was woken.
// It also returns when ctx ends or stop is closed.
func (s *sleeper) sleep(ctx context.Context, stop <-chan struct{}, until time.Time) (told bool, err error) {
	began := time.Now()
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	for {
		s.mu.Lock()
		until = s.next(began, until) // never extend the sleep, or successive transactions would postpone it indefinitely
		at := s.at
		end := until
		stirs := s.pollRequested
		s.pollRequested = false
		s.mu.Unlock()
		if stirs { // possible before every sleep if polls take longer than Poll
			return false, stopError(ctx, stop)
		}
		told = !at.IsZero() && at.Before(end)
		if told {
			end = at
		}
		timer.Reset(time.Until(end))
		select {
		case <-timer.C:
			return told, nil
		case <-s.ring:
		case <-ctx.Done():
			return false, ctx.Err()
		case <-stop:
			return false, errStopped
		}
	}
}

// stopError returns why a receiver must stop, or nil.
func stopError(ctx context.Context, stop <-chan struct{}) error {
	select {
	case <-stop:
		return errStopped
	default:
		return ctx.Err()
	}
}

// never is an infinite wait.
const never = time.Duration(1<<63 - 1)
