package sqlq

import "time"

// FinalState is how a job ended. A table stores it only if it has the job record; see [Jobs].
type FinalState string

// The final states. All except FinalDead are kinds of [JobCompleted].
const (
	FinalSucceeded FinalState = "succeeded" // acked, or ended by a custom event
	FinalDropped   FinalState = "dropped"   // dropped by its handler, or failed without a dead-letter queue
	FinalCancelled FinalState = "cancelled" // cancelled while it was waiting or running
	FinalExpired   FinalState = "expired"   // expired before a handler could start
	FinalDead      FinalState = "dead"      // dead-lettered; a redrive clears this state
)

// Attempt is one run of a job's handler. Its times come from the worker's clock.
//
// A claim that ends before the handler starts leaves no Attempt. That covers a job that has expired, waits
// for a shared limit or has no attempts left, and a waiting row that a shutdown releases.
type Attempt struct {
	// Number is the Delivery.Attempt of the run. It repeats after a snooze or a release, and when a
	// schedule's RunOnStart runs a retry early. It starts again at 1 after a redrive. A run that
	// stores a step counts as attempt 1, so the next run has the number 1 or 2.
	Number int
	// Start is when the handler started. For an attempt without an end, it is the time of the claim.
	Start time.Time
	// Duration is how long the handler ran. It is zero for an attempt without an end.
	Duration time.Duration
	// Worker identifies the process, as "hostname:pid".
	Worker string
	// Outcome is "retried", "snoozed", "released", the text of a [FinalState], or the name of a custom
	// event. It is empty if the attempt has no end: it is still running, or its worker crashed or lost
	// the lease.
	Outcome string
	// Error is the text of the handler's error, cut at 2,000 bytes.
	Error string
	// Stack is the stack trace if the handler panicked, cut at 3,000 bytes.
	Stack string
	// Note is the text that a handler has wrapped around its job.Snooze, cut at 500 bytes.
	Note string
	// AfterGap reports that attempts before this one were removed to limit the size of the history.
	AfterGap bool
}

// Progress is how far a handler has come, in a unit of its choice. The zero value means that it has
// reported nothing.
type Progress struct {
	// Done counts the finished units, and Total all units. Total is 0 if it is unknown.
	Done, Total int64
	// Message describes the current work. It is cut at 500 bytes.
	Message string
}
