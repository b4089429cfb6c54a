package inflight

import (
	"slices"
	"time"
)

// Row is the shared state of one delivery. Call [Row.Init] first, and do not copy it afterwards. Its
// methods are safe for concurrent use.
type Row[D, S any] struct {
	// Init sets these, and they never change.
	set      *Set[D, S]
	delivery D
	id       any

	// The set's mutex guards these.
	state      State
	fence      Fence
	lease      Lease
	request    string        // the cancellation request that the handler was notified of
	renewed    chan struct{} // closed when the running renewal ends; nil if nobody waits
	next, prev *Row[D, S]

	settlement S // belongs to the holder of the Turn
}

// Lease is a copy of what a row knows of its lease.
type Lease struct {
	// Written is when the write of the current token began, so the lease lasts at least from then.
	Written time.Duration
	// Took is how long that write took.
	Took time.Duration
	// First is the claim's token, written at FirstAt. Renewals add to it, so that rounding errors do
	// not accumulate.
	First   any
	FirstAt time.Duration
}

// Init prepares the row of a delivery that a claim has read.
func (r *Row[D, S]) Init(set *Set[D, S], delivery D, id any, attempt int64, token any) {
	r.set = set
	r.delivery = delivery
	r.id = id
	r.fence = Fence{Attempt: attempt, Token: token}
}

// State returns the row's state.
func (r *Row[D, S]) State() State {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	return r.state
}

// Fence returns the row's fence.
func (r *Row[D, S]) Fence() Fence {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	return r.fence
}

// Lease returns the row's lease.
func (r *Row[D, S]) Lease() Lease {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	return r.lease
}

// UntriedToken returns a token that the row may hold and that is not in tried. If there is none, ok
// is false. A running renewal may still write one: renewed is then closed when that renewal ends.
func (r *Row[D, S]) UntriedToken(tried []any) (token any, ok bool, renewed <-chan struct{}) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	for token := range r.fence.Tokens {
		if !slices.ContainsFunc(tried, func(old any) bool { return sameToken(old, token) }) {
			return token, true, nil
		}
	}
	if !r.state.Phase.renewing() {
		return nil, false, nil
	}
	return nil, false, r.endOfRenewal()
}

// Cancel records that the row has left the queue, and reports whether to notify its handler. It
// leaves a row alone that is being settled, because the settlement itself may have removed it.
func (r *Row[D, S]) Cancel() (notify bool) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	return r.state.Phase.Held() && r.raise(Cancelled)
}

// RollBack reports whether the session may end the handler's transaction, and records that it does.
// Once a settlement has begun, the transaction belongs to the settlement.
func (r *Row[D, S]) RollBack() bool {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	return r.state.Phase == InTx && r.raise(RolledBack)
}

// Request returns the cancellation request that the handler was notified of, or "".
func (r *Row[D, S]) Request() string {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	return r.request
}

// CountAttempt records that the attempt column has grown by one, after the loss of a row lock.
func (r *Row[D, S]) CountAttempt() {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	r.fence.Attempt++
}

// The caller of each method below holds the set's mutex.

// raise sets the standing unless the row has that or a later one, and reports whether it did.
func (r *Row[D, S]) raise(to Standing) bool {
	if r.state.Standing >= to {
		return false
	}
	r.state.Standing = to
	return true
}

// revoke withdraws a standing that has proved wrong.
func (r *Row[D, S]) revoke(wrong Standing) {
	if r.state.Standing == wrong {
		r.state.Standing = Owned
	}
}

func (r *Row[D, S]) endOfRenewal() <-chan struct{} {
	if r.renewed == nil {
		r.renewed = make(chan struct{})
	}
	return r.renewed
}

// enter ends the current phase, and wakes those who wait for a renewal.
func (r *Row[D, S]) enter(p Phase) {
	r.state.Phase = p
	if p == Lost || p == Done {
		r.set.remove(r)
	}
	if r.renewed != nil {
		close(r.renewed)
		r.renewed = nil
	}
}
