package hook

import "time"

// This file lets package job tell the runtime how to delay a typed job. The information is attached
// to the delivery, so it also applies if the handler panics or middleware replaces the outcome.

// JobPolicy describes the job type of a delivery.
type JobPolicy struct {
	// Backoff returns the delay after a failed attempt. It is nil if the type has no backoff.
	Backoff func(attempt int) time.Duration
	// MaxAttempts is the type's job.MaxAttempts, or 0.
	MaxAttempts int
	// OneStart reports that an interruption dead-letters the job, because its attempt limit is 1.
	OneStart bool
	// Unknown reports that the router has no handler for the type, and snoozes the job itself.
	Unknown bool
	// AwaitsJob reports that the delivery is a signal, which is snoozed until its job reads and deletes it.
	AwaitsJob bool
	// Types lists all job types of the router. It is nil if Unknown or AwaitsJob is set.
	Types JobTypes
}

// JobTypes returns the job types of a router, each with its job.MaxAttempts or 0.
type JobTypes func() map[string]int
