package steplog

import "time"

// This file has the rules for waits that the worker, the delivery of signals and the tools share.

// Run identifies a run of a job by its Delivery.Attempt and Delivery.Snoozes.
type Run struct {
	Attempt int `json:"attempt"`
	Snoozes int `json:"snoozes"`
}

// Waits reports whether a job whose next run is next waits for e. A wait snoozes the job, so that run directly
// follows the one that stopped at e. After a failure or any other run, the job waits for its backoff instead.
func (e Entry) Waits(next Run) bool {
	if e.Kind == Sleep {
		return time.Until(e.Until) > 0
	}
	return e.WaitsAfter != Run{} && next == Run{e.WaitsAfter.Attempt, e.WaitsAfter.Snoozes + 1} && e.Received.IsZero() && !e.TimedOut
}

// Waiting returns the entries that a job waits for; see [Entry.Waits].
func (l Log) Waiting(next Run) (entries []Entry) {
	for _, e := range l.Entries {
		if e.Waits(next) {
			entries = append(entries, e)
		}
	}
	return entries
}
