package inflight

import (
	"iter"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Set holds the rows that a session has claimed and not settled. The zero value is empty. It is safe
// for concurrent use.
type Set[D, S any] struct {
	mu         sync.Mutex         // guards the fields below, and the marked fields of each Row
	head, tail *Row[D, S]         // sorted by Lease.Written
	inserted   *Row[D, S]         // the latest, while it is linked
	byID       map[any]*Row[D, S] // the latest claim of each id, keyed by [schema.MapKey]
}

// Claim describes the commit of a claim.
type Claim struct {
	// Began and Ended are the times of the claim's write.
	Began, Ended time.Duration
	// InTx starts the row in the phase [InTx] instead of [Running].
	InTx bool
	// Redelivery is false for a first attempt, which is a new message even if its id is reused.
	Redelivery bool
}

// Claimed adds the row to its set.
func (r *Row[D, S]) Claimed(c Claim) {
	s := r.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID == nil {
		s.byID = make(map[any]*Row[D, S])
	}
	key := schema.MapKey(r.id)
	if c.Redelivery {
		if earlier := s.byID[key]; earlier != nil {
			earlier.raise(Reclaimed)
		}
	}
	s.byID[key] = r
	r.lease = Lease{Written: c.Began, Took: c.Ended - c.Began, First: r.fence.Token, FirstAt: c.Began}
	s.insert(r)
	if c.InTx {
		r.enter(InTx)
	} else {
		r.enter(Running)
	}
}

// Empty reports whether no row is in flight.
func (s *Set[D, S]) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.head == nil
}

// Running counts up to most rows that are not being settled yet. since is when the first was claimed.
func (s *Set[D, S]) Running(most int) (n int, since time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := s.head; r != nil && n < most; r = r.next {
		if r.state.Phase == Settling {
			continue
		}
		if n == 0 || r.lease.FirstAt < since {
			since = r.lease.FirstAt
		}
		n++
	}
	return n, since
}

// Find returns the latest in-flight delivery of an id.
func (s *Set[D, S]) Find(id any) (d D, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.byID[schema.MapKey(id)]
	if r == nil {
		return d, false
	}
	return r.delivery, true
}

// Cancellable returns the running rows whose token was written up to the given time. It omits those
// that are cancelled, and those that a settlement may have removed.
func (s *Set[D, S]) Cancellable(upTo time.Duration) (all []D) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.writtenUpTo(upTo) {
		if r.state.Phase == Running && r.state.Standing != Unconfirmed && r.state.Standing != Cancelled {
			all = append(all, r.delivery)
		}
	}
	return all
}

// Stale returns the ids of the rows whose token was written up to the given time, and whose
// settlement may still succeed. There are usually none.
func (s *Set[D, S]) Stale(upTo time.Duration) (ids []any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.writtenUpTo(upTo) {
		if r.state.Standing != RolledBack {
			ids = append(ids, r.id)
		}
	}
	return ids
}

// Request records a request to cancel the row whose id has the given text. It returns the delivery
// if its handler must be notified, which is once.
func (s *Set[D, S]) Request(id, request string) (d D, notify bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := s.head; r != nil; r = r.next {
		if r.state.Phase.Held() && schema.IDText(r.id) == id {
			notify = r.request == ""
			r.request = request
			return r.delivery, notify
		}
	}
	return d, false
}

// Overtake records that a claim has locked rows again, so that their earlier locks are lost. attempts
// maps each [schema.MapKey] of an id to its attempt column. Overtake returns each delivery once whose
// attempt is missing from that column. It skips a row that is being settled, and reports if it did.
func (s *Set[D, S]) Overtake(attempts map[any]int64) (uncounted []D, skipped bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := s.head; r != nil; r = r.next {
		switch attempt, claimed := attempts[schema.MapKey(r.id)]; {
		case !claimed, r.state.Standing >= Overtaken:
		case r.state.Phase == Settling:
			skipped = true
		case r.fence.Attempt == attempt:
			r.raise(Overtaken)
			uncounted = append(uncounted, r.delivery)
		}
	}
	return uncounted, skipped
}

// Abandon ends all rows that are in flight, and returns them. The caller must free what they hold.
func (s *Set[D, S]) Abandon() (left []D) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.head != nil {
		left = append(left, s.head.delivery)
		s.head.enter(Done)
	}
	return left
}

// The caller of each method below holds mu.

func (s *Set[D, S]) writtenUpTo(t time.Duration) iter.Seq[*Row[D, S]] {
	return func(yield func(*Row[D, S]) bool) {
		for r := s.head; r != nil && r.lease.Written <= t; r = r.next {
			if !yield(r) {
				return
			}
		}
	}
}

// insert links r at its place. That is the end, unless a later write has finished sooner.
func (s *Set[D, S]) insert(r *Row[D, S]) {
	r.prev = s.tail
	if last := s.inserted; last != nil && last.lease.Written == r.lease.Written { // one search per write
		r.prev = last
		r.next = last.next
	}
	s.inserted = r
	for r.prev != nil && r.prev.lease.Written > r.lease.Written {
		r.next = r.prev
		r.prev = r.prev.prev
	}
	if r.prev == nil {
		s.head = r
	} else {
		r.prev.next = r
	}
	if r.next == nil {
		s.tail = r
	} else {
		r.next.prev = r
	}
}

func (s *Set[D, S]) unlink(r *Row[D, S]) {
	if s.inserted == r {
		s.inserted = nil
	}
	if r.prev == nil {
		s.head = r.next
	} else {
		r.prev.next = r.next
	}
	if r.next == nil {
		s.tail = r.prev
	} else {
		r.next.prev = r.prev
	}
	r.next = nil
	r.prev = nil
}

func (s *Set[D, S]) remove(r *Row[D, S]) {
	s.unlink(r)
	if key := schema.MapKey(r.id); s.byID[key] == r {
		delete(s.byID, key)
	}
}
