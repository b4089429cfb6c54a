package record

import "time"

// SyncPause is how long a delivery waits after its claim could not be synced.
const SyncPause = time.Second

// Leased is implemented by the Native value of a delivery that may be held with a lease.
type Leased interface {
	// HasLease reports whether the claim is stored, so that the next delivery shows an interruption: it has
	// a positive Crashes, or else the next Attempt.
	HasLease() bool
	// HasOneAttempt reports whether the queue, the job or its type sets an attempt limit of 1.
	HasOneAttempt() bool
	// SyncClaim reports whether the claim would now survive a power failure. If not, it logs the reason, and
	// the caller snoozes the delivery for [SyncPause]. The caller must not hold a transaction.
	SyncClaim() bool
}

// HasLease calls the method of a Native value that is [Leased], and returns false for any other.
func HasLease(native any) bool {
	l, ok := native.(Leased)
	return ok && l.HasLease()
}

// SyncClaim calls the method of a Native value for which [HasLease] is true. It returns true for any other,
// which has no stored claim.
func SyncClaim(native any) bool { return !HasLease(native) || native.(Leased).SyncClaim() }
