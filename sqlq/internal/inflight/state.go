package inflight

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// State is the state of a [Row] at one moment.
type State struct {
	Phase    Phase
	Standing Standing
}

// Phase says who may change a row in the database.
type Phase uint8

const (
	// Claiming means that the claim has read the row, and has not yet added it to the set.
	Claiming Phase = iota
	// Running means that the handler runs, or that a failed settlement waits for its next try.
	Running
	// InTx means that the handler's transaction holds the database's only write lock. The row is not
	// renewed, because that transaction checks its token.
	InTx
	// Renewing means that a renewal is changing the token.
	Renewing
	// Awaited is Renewing with a settlement that goes next.
	Awaited
	// Settling means that a settlement has the row. The token does not change.
	Settling
	// Lost means that a renewal did not find the row, and that no settlement has learned of it yet.
	Lost
	// Done means that the row is settled or abandoned.
	Done
)

// Held reports whether the row is in flight, and its handler may still write under its fence.
func (p Phase) Held() bool { return p == Running || p.renewing() }

func (p Phase) renewing() bool { return p == Renewing || p == Awaited }

// Standing is what the process knows of its claim on a row. If several apply, the row has the last.
type Standing uint8

const (
	// Owned means that nothing is known against the claim.
	Owned Standing = iota
	// Reclaimed means that the session has claimed the row again, for another delivery.
	Reclaimed
	// RolledBack means that the handler's transaction outlived the lease, and the session ended it.
	RolledBack
	// Expired means that the lease ended after failed renewals, and the handler was notified.
	Expired
	// Unconfirmed means that a settlement may have committed.
	Unconfirmed
	// Overtaken means that the row lock was lost, and that a later claim has counted the attempt.
	Overtaken
	// Cancelled means that the row has left the queue, and the handler was notified.
	Cancelled
)

// Fence is a copy of the values that a write must match. It is current for as long as the caller
// claims, renews or settles the row. Other callers use [Row.UntriedToken].
type Fence struct {
	// Attempt is the value of the attempt column.
	Attempt int64
	// Token is the last confirmed value of LockedUntil.
	Token any

	proposed []any // never changed in place
}

// maxProposed bounds the tokens kept from consecutive renewals without a response.
const maxProposed = 100

// Tokens yields Token, and then the tokens that renewals without a response may have written.
func (f Fence) Tokens(yield func(any) bool) {
	if !yield(f.Token) {
		return
	}
	for _, token := range f.proposed {
		if !yield(token) {
			return
		}
	}
}

// with returns the fence with another possible token.
func (f Fence) with(token any) Fence {
	for known := range f.Tokens {
		if sameToken(known, token) {
			return f
		}
	}
	f.proposed = append(slices.Clip(f.proposed), token)
	if len(f.proposed) > maxProposed {
		f.proposed = f.proposed[1:]
	}
	return f
}

func sameToken(a, b any) bool { return schema.MapKey(a) == schema.MapKey(b) }
