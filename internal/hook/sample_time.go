package hook

import "time"

// This file has what packages job and schedule share.

// sampleZone is UTC under an address that no other time has.
var sampleZone = time.FixedZone("UTC", 0)

// SampleTime returns the current time, marked as that of a message which a scheduler builds only to read its
// type and options. A job type's Periodic computes no arguments for it, because that may be costly.
func SampleTime() time.Time { return time.Now().In(sampleZone) }

// IsSampleTime reports whether at is a result of [SampleTime].
func IsSampleTime(at time.Time) bool { return at.Location() == sampleZone }
