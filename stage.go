package settle

import (
	"sync"
	"time"
)

// stage is where decided deliveries wait for a settler. Settlers take all that
// is ready at once: a lone delivery never waits, and groups form
// while a settlement is under way. If that takes no time, they form in a wait behind it, see [Traits.Gather].
type stage struct {
	mu      sync.Mutex // guards what follows
	ready   sync.Cond  // there is something to settle, or it is closed
	space   sync.Cond  // there is space, or it is closed
	items   ring
	limit   int // put waits at this many
	waiting int // settlers on ready
	putters int // workers on space
	spare   int // settlers that do not run, because there is no need
	begin   func()
	idle    bool // settlers that have nothing to do end
	closed  bool

	gather    int         // see [Traits.Gather]
	gathering bool        // fewer than that wait for the timer
	taken     time.Time   // when a settler last took any; kept if gather is set
	timer     *time.Timer // nil: nothing was gathered yet
}

const (
	gatherTime = 5 * time.Millisecond // how long after a settlement began the next waits for more deliveries, at most
	gatherGap  = time.Millisecond     // deliveries that are so far apart on average do not wait: too few would come together
)

func (s *stage) init(limit int) {
	s.ready.L, s.space.L, s.limit = &s.mu, &s.mu, limit
}

// put adds a delivery or the first of a whole group, waiting for space. It returns false
// when the stage is closed: the session is over.
func (s *stage) put(d *Delivery) bool {
	s.mu.Lock()
	for s.items.n >= s.limit && !s.closed {
		s.putters++
		s.space.Wait()
		s.putters--
	}
	return s.add(d)
}

// force is put without the wait, for those who must not: a timer, a receiver, a
// settler. What they bring is bounded elsewhere.
func (s *stage) force(d *Delivery) bool {
	s.mu.Lock()
	return s.add(d)
}

// add is the rest of put and force; it unlocks mu.
func (s *stage) add(d *Delivery) bool {
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.items.push(d)
	s.idle = false
	s.call()
	return true
}

// due reports whether there is something for a settler to take. The caller holds mu.
func (s *stage) due() bool { return s.items.n > 0 && (!s.gathering || s.items.n >= s.gather) }

// call has a settler come, if it is time. The caller holds mu.
func (s *stage) call() {
	switch {
	case !s.due():
	case s.waiting > 0:
		s.ready.Signal()
	case s.spare > 0:
		s.spare--
		s.begin()
	}
}

// take waits for deliveries and takes up to len(into). It returns 0 if its caller is to end: once the
// stage is closed and empty, or idle.
func (s *stage) take(into []*Delivery) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.due() && !s.closed {
		if s.idle && s.items.n == 0 {
			s.spare++
			return 0
		}
		s.waiting++
		s.ready.Wait()
		s.waiting--
	}
	n := s.items.pop(into)
	if s.putters > 0 {
		s.space.Broadcast()
	}
	if s.gather > 1 && !s.closed {
		s.took(n)
	}
	return n
}

// took has the next deliveries wait for each other, if the n that were just taken came close together. The caller holds mu.
func (s *stage) took(n int) {
	now := time.Now()
	s.gathering, s.taken = now.Sub(s.taken) < time.Duration(n)*gatherGap, now
	switch {
	case !s.gathering:
	case s.timer == nil:
		s.timer = time.AfterFunc(gatherTime, s.gathered)
	default:
		s.timer.Reset(gatherTime)
	}
}

// gathered ends the wait for more.
func (s *stage) gathered() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gathering = false
	if !s.closed {
		s.call()
	}
}

// endIdle has the settlers end that have nothing to do. Others begin with the next delivery.
func (s *stage) endIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.idle = true
	s.ready.Broadcast()
}

func (s *stage) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.ready.Broadcast()
	s.space.Broadcast()
}
