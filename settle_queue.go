package settle

import (
	"sync"
	"time"
)

// settleQueue is the queue in which the decided deliveries of a session wait for a settler. It
// starts settlers on demand. A settler takes all queued deliveries, up to MaxSettle, so batches form
// while a Settle call runs. With [Traits.Gather] it may first wait up to 5 ms for more.
type settleQueue struct {
	mu           sync.Mutex // guards the fields below
	ready        sync.Cond  // signalled when deliveries are due or the queue closes
	space        sync.Cond  // signalled when there is space or the queue closes
	items        ring
	limit        int // put blocks at this length
	waiting      int // settlers waiting on ready
	putters      int // workers waiting on space
	unstarted    int // how many more settlers may start
	startSettler func()
	idle         bool // settlers exit when the queue is empty
	closed       bool

	gather    int         // see [Traits.Gather]
	gathering bool        // settlers wait until gather deliveries are queued or the timer fires
	lastTake  time.Time   // updated only if gather is set
	timer     *time.Timer // nil until the first gathering
}

const (
	gatherTime = 5 * time.Millisecond // the longest wait for more deliveries after a take
	gatherGap  = time.Millisecond     // at this average interval or above, nothing is gathered
)

func (s *settleQueue) init(limit int) {
	s.ready.L = &s.mu
	s.space.L = &s.mu
	s.limit = limit
}

// put adds a delivery, or the first of a Whole group, and waits for space. It returns false if the
// queue is closed.
func (s *settleQueue) put(d *Delivery) bool {
	s.mu.Lock()
	for s.items.n >= s.limit && !s.closed {
		s.putters++
		s.space.Wait()
		s.putters--
	}
	return s.add(d)
}

// force is like put but never waits. It is for timers, receivers and settlers, which must not
// block. The number of their deliveries is bounded elsewhere.
func (s *settleQueue) force(d *Delivery) bool {
	s.mu.Lock()
	return s.add(d)
}

// add queues d and unlocks mu, which the caller holds.
func (s *settleQueue) add(d *Delivery) bool {
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.items.push(d)
	s.idle = false
	s.wakeSettler()
	return true
}

// due reports whether there is something for a settler to take. The caller holds mu.
func (s *settleQueue) due() bool { return s.items.n > 0 && (!s.gathering || s.items.n >= s.gather) }

// wakeSettler wakes or starts a settler if deliveries are due. The caller holds mu.
func (s *settleQueue) wakeSettler() {
	switch {
	case !s.due():
	case s.waiting > 0:
		s.ready.Signal()
	case s.unstarted > 0:
		s.unstarted--
		s.startSettler()
	}
}

// take waits for deliveries and takes up to len(into). It returns 0 if the settler must exit,
// because the queue is empty and either closed or idle.
func (s *settleQueue) take(into []*Delivery) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.due() && !s.closed {
		if s.idle && s.items.n == 0 {
			s.unstarted++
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
		s.updateGathering(n)
	}
	return n
}

// updateGathering turns gathering on if the n deliveries just taken arrived in quick succession,
// and otherwise off. The caller holds mu.
func (s *settleQueue) updateGathering(n int) {
	now := time.Now()
	s.gathering = now.Sub(s.lastTake) < time.Duration(n)*gatherGap
	s.lastTake = now
	switch {
	case !s.gathering:
	case s.timer == nil:
		s.timer = time.AfterFunc(gatherTime, s.endGathering)
	default:
		s.timer.Reset(gatherTime)
	}
}

// endGathering runs when gatherTime has passed.
func (s *settleQueue) endGathering() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gathering = false
	if !s.closed {
		s.wakeSettler()
	}
}

// endIdle makes idle settlers exit. The next delivery starts a new settler.
func (s *settleQueue) endIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.idle = true
	s.ready.Broadcast()
}

func (s *settleQueue) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.ready.Broadcast()
	s.space.Broadcast()
}
