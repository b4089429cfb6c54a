// Package periodic has what packages job and schedule share.
package periodic

import "time"

// Sample is the instant for which a scheduler builds a message only to check its options. It is a zero time
// that no other time equals with ==. A job type's Periodic computes no arguments for it, because the caller's
// function may have state.
var Sample = time.Time{}.In(time.FixedZone("UTC", 0))
