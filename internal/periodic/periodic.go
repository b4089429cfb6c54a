// Package periodic has what packages job and schedule share.
package periodic

import "time"

// sampleZone is UTC under an address that no other time has.
var sampleZone = time.FixedZone("UTC", 0)

// Sample returns the current time, marked as that of a message which a scheduler builds only to read its
// type and options. A job type's Periodic computes no arguments for it, because that may be costly.
func Sample() time.Time { return time.Now().In(sampleZone) }

// IsSample reports whether at is a result of [Sample].
func IsSample(at time.Time) bool { return at.Location() == sampleZone }
