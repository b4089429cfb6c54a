package inflight

// This file has the events of a settlement.

// Turn is the answer to a request to settle a row.
type Turn[S any] struct {
	Answer Answer
	// Settlement is set with [Granted]. The caller may use it until it calls [Row.EndSettlement].
	Settlement *S
	// Renewed is set with [Queued]. It is closed when the renewal ends.
	Renewed <-chan struct{}
}

// Answer says whether a settlement may proceed.
type Answer uint8

const (
	// Granted means that the caller has the row, and must call [Row.EndSettlement].
	Granted Answer = iota
	// Queued means that the caller is next after a renewal, and must call [Row.EndWait].
	Queued
	// Busy means that a renewal or another settlement has the row.
	Busy
	// Forfeited means that a renewal has found the row lost. Only one caller gets this answer, and
	// must free what the delivery holds.
	Forfeited
	// Ended means that the row is no longer in flight.
	Ended
)

// BeginSettlement asks for the row. It never blocks.
func (r *Row[D, S]) BeginSettlement() Turn[S] {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	switch r.state.Phase {
	case Running, InTx:
		r.enter(Settling)
		return Turn[S]{Answer: Granted, Settlement: &r.settlement}
	case Renewing:
		r.state.Phase = Awaited
		return Turn[S]{Answer: Queued, Renewed: r.endOfRenewal()}
	case Awaited, Settling:
		return Turn[S]{Answer: Busy}
	}
	return r.refuse()
}

// EndWait returns the final answer for a caller that was [Queued]. If the renewal is still running,
// the caller gives up its place.
func (r *Row[D, S]) EndWait() Turn[S] {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	switch r.state.Phase {
	case Settling:
		return Turn[S]{Answer: Granted, Settlement: &r.settlement}
	case Awaited:
		r.state.Phase = Renewing
		return Turn[S]{Answer: Busy}
	}
	return r.refuse()
}

// refuse answers for a row that is not in flight. The caller holds the mutex.
func (r *Row[D, S]) refuse() Turn[S] {
	if r.state.Phase != Lost {
		return Turn[S]{Answer: Ended}
	}
	r.state.Phase = Done
	return Turn[S]{Answer: Forfeited}
}

// Result is how one try of a settlement has ended.
type Result uint8

const (
	// Final means that the settlement has committed, or will not be tried again.
	Final Result = iota
	// Undone means that no try has changed the row, and that another will follow.
	Undone
	// Unknown means that a try may have committed, and that another will follow.
	Unknown
)

// EndSettlement ends a [Granted] turn. It reports whether the row has left flight with this call, so
// that the caller must free what the delivery holds.
func (r *Row[D, S]) EndSettlement(result Result) (left bool) {
	r.set.mu.Lock()
	defer r.set.mu.Unlock()
	if r.state.Phase != Settling { // abandoned meanwhile
		return false
	}
	switch result {
	case Final:
		r.enter(Done)
		return true
	case Undone:
		r.revoke(Unconfirmed)
	case Unknown:
		r.raise(Unconfirmed)
	}
	r.enter(Running)
	return false
}
