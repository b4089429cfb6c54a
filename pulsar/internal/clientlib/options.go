package clientlib

import "time"

// Never is the longest interval that is safe for the library's tickers.
//
// Client gap: partition discovery cannot be turned off. Delete this when it can.
const Never = time.Duration(1 << 62)

// NoBackoff is the backoff policy of a consumer or producer that must not reconnect.
//
// Client gap: the call to BackOffPolicyFunc is the only notification of a lost connection, and it
// must return a policy. Delete this when the library has a disconnect callback.
type NoBackoff struct{}

// Next returns no delay.
func (NoBackoff) Next() time.Duration { return 0 }

// IsMaxBackoffReached always reports true.
func (NoBackoff) IsMaxBackoffReached() bool { return true }

// Reset does nothing.
func (NoBackoff) Reset() {}
