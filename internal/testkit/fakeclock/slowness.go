package fakeclock

import (
	"sync"
	"time"
)

// Slowness is a slow server, which the connections of several processes can share. It is safe for
// concurrent use.
type Slowness struct {
	// Delay is the time of each round trip.
	Delay time.Duration
	// PerSecond is how many round trips the server completes each second, by arrival. Zero is unlimited.
	PerSecond int

	mu      sync.Mutex // guards the fields below
	freeAt  time.Time  // when the server has completed all that has arrived
	cancels int
}

// next returns the time that a round trip takes if it begins now.
func (s *Slowness) next() time.Duration {
	if s.PerSecond == 0 {
		return s.Delay
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	wait := max(time.Until(s.freeAt), 0) + time.Second/time.Duration(s.PerSecond)
	s.freeAt = time.Now().Add(wait)
	return wait + s.Delay
}

// countCancel records a request to cancel a statement.
func (s *Slowness) countCancel() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancels++
}

// Cancels returns the number of such requests during the fault.
func (s *Slowness) Cancels() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cancels
}
