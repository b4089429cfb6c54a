package job

import (
	"fmt"
	"maps"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/hook"
)

// This file makes a job's attempt limit of 1 mean one start. The runtime dead-letters a run that it has to
// cancel. In a table with a lease, the router also recognizes an earlier run.

// startOnce prepares the only start of d, or returns the cause of its dead letter.
func (r *route) startOnce(d *settle.Delivery) error {
	switch {
	case !record.HasLease(d.Native), d.Attempt > 2: // the counts do not show whether a run was interrupted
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

// markOneAttempt shows the relay of an outbox that the type of m allows one attempt, so that it does not
// resend the job. A job's own limit is in a header already.
func (p *policy) markOneAttempt(m *settle.Message) {
	if p.maxAttempts != 1 || m.Headers.Get(hook.HeaderAttemptLimit) != "" {
		return
	}
	headers := make(settle.Headers, len(m.Headers)+1) // a custom option may have set a shared map
	maps.Copy(headers, m.Headers)
	headers[hook.HeaderOneAttempt] = m.Type
	m.Headers = headers
}

// stopOutcome returns the outcome of a job that starts only once. If a cancellation has reached a step, the
// job continues only if no step's function has to run twice.
func (x *execution) stopOutcome(o settle.Outcome) settle.Outcome {
	if s := x.steps.Load(); s != nil && s.cutShort.Load() && o.Action() == settle.ActionRetry && s.MayRestart() {
		return settle.Snooze(0)
	}
	return o
}
