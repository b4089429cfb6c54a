package job

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
)

// This file makes a job's attempt limit of 1 mean one start in a table with a lease. The router recognizes
// an earlier run, and the runtime dead-letters a run that it has to cancel.

// startOnce prepares the only start of d, or returns the cause of its dead letter.
func (r *route) startOnce(d *settle.Delivery) error {
	switch {
	case d.Attempt == 2: // without MaxCrashes, an interruption spends the attempt
		return fmt.Errorf("%w; %w", settle.ErrTooManyAttempts, settle.ErrInterrupted)
	case d.Crashes > 0:
		return settle.ErrInterrupted
	}
	marker := r.marker
	marker.OneStart = true
	d.SetJobPolicy(&marker)
	return nil
}

// stopOutcome returns the outcome of a job that starts only once. If a cancellation has reached a step, the
// job continues only if no step's function has to run twice.
func (x *execution) stopOutcome(o settle.Outcome) settle.Outcome {
	s := x.steps.Load()
	if s == nil {
		return o
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	z := &s.sleeps
	repeats := z.lostWork
	for c := range s.calls {
		repeats = repeats || c.unstored
	}
	switch {
	case !z.cutShort:
	case repeats && o.Action() == settle.ActionSnooze && (z.interrupted || !z.wake.IsZero()): // the snooze is that of a Sleep
		return settle.Retry(context.Cause(x))
	case !repeats && o.Action() == settle.ActionRetry && (z.interrupted || len(s.log.Entries) > 0):
		return settle.Snooze(0)
	}
	return o
}
