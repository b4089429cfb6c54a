package inflight

import "time"

// This file has the events of a renewal. BeginRenewal starts one, and exactly one of Renewed,
// Missed and Failed ends it for each row. They do nothing for a row that was abandoned meanwhile.

// Renewable returns the times of the tokens that [Set.BeginRenewal] would renew, oldest first.
func (s *Set[D, S]) Renewable(upTo time.Duration) (written []time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.writtenUpTo(upTo) {
		if r.state.Phase == Running {
			written = append(written, r.lease.Written)
		}
	}
	return written
}

// BeginRenewal starts the renewal of the running rows whose token was written up to the given time,
// and returns them.
func (s *Set[D, S]) BeginRenewal(upTo time.Duration) (due []D) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r := range s.writtenUpTo(upTo) {
		if r.state.Phase == Running {
			r.enter(Renewing)
			due = append(due, r.delivery)
		}
	}
	return due
}

// BeginRenewal starts the renewal of the row if it is [Running], and reports whether it did.
func (r *Row[D, S]) BeginRenewal() bool {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if r.state.Phase != Running {
		return false
	}
	r.enter(Renewing)
	return true
}

// RunningRenewal returns a channel that is closed when the row's renewal ends, or nil if none is running.
func (r *Row[D, S]) RunningRenewal() <-chan struct{} {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if !r.state.Phase.renewing() {
		return nil
	}
	return r.endOfRenewal()
}

// Propose records a token that the running renewal may have written.
func (r *Row[D, S]) Propose(token any) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if r.state.Phase.renewing() {
		r.fence = r.fence.with(token)
	}
}

// Renewed ends a renewal whose write of token began and ended at the given times.
func (r *Row[D, S]) Renewed(token any, began, ended time.Duration) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if !r.state.Phase.renewing() {
		return
	}
	r.fence = Fence{Attempt: r.fence.Attempt, Token: token}
	r.set.unlink(r)
	r.lease.Written = began
	r.lease.Took = ended - began
	r.set.insert(r)
	r.revoke(Expired)
	r.endRenewal()
}

// Missed ends a renewal that did not find the row, and reports whether to notify the handler of the
// loss. If a settlement may have committed, the row stays, so that the next try finds out.
func (r *Row[D, S]) Missed() (notify bool) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if !r.state.Phase.renewing() {
		return false
	}
	if r.state.Standing == Unconfirmed {
		r.endRenewal()
		return false
	}
	r.enter(Lost)
	return r.state.Standing != Cancelled
}

// Failed ends a renewal that has failed. A token written up to expiredUpTo counts as expired, and
// Failed reports once that the handler must be notified. The row stays, because its settlement still
// succeeds unless another consumer claims it.
func (r *Row[D, S]) Failed(expiredUpTo time.Duration) (notify bool) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if !r.state.Phase.renewing() {
		return false
	}
	r.endRenewal()
	return r.lease.Written <= expiredUpTo && r.raise(Expired)
}

// endRenewal passes the row to the settlement that waits for it, if there is one. Otherwise, renewals
// that run back to back on a slow database could hold that settlement off. The caller holds the mutex.
func (r *Row[D, S]) endRenewal() {
	if r.state.Phase == Awaited {
		r.enter(Settling)
	} else {
		r.enter(Running)
	}
}
