package hook

import "time"

// This file lets a scheduler learn the job type of an entry without computing the job's arguments:
//
//	schedule.Entry{Message: Report.Periodic(loadArguments)} // loadArguments may query a database
//
// Periodic returns a plain func(time.Time) settle.Message, so the time is all that a scheduler can pass. To check
// the entry, it calls Message(SampleTime()). That time carries a flag: its *time.Location is sampleZone. Periodic
// compares the pointer, and skips loadArguments. Any other function just sees the current time in UTC.
//
// A conversion such as at.UTC() drops the flag, so a wrapper that converts the time makes Periodic compute the
// arguments. This trick stays because the signature of Entry.Message is public. Put no further flag into a time.

// sampleZone is UTC under an address that no other time has.
var sampleZone = time.FixedZone("UTC", 0)

// SampleTime returns the current time, marked as that of a message which a scheduler builds only to read its
// type and options. A job type's Periodic computes no arguments for it, because that may be costly.
func SampleTime() time.Time { return time.Now().In(sampleZone) }

// IsSampleTime reports whether at is a result of [SampleTime].
func IsSampleTime(at time.Time) bool { return at.Location() == sampleZone }
