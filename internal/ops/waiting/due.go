package waiting

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// A job that waits for children or signals is woken when they arrive. Its row is also due now and then, in case a
// process has failed to wake it. That time means nothing to the job's program, so this file finds the one that does.

// DueTime returns when a job is due, as an operator should read it. For a job that waits in its steps, that is the end
// of its earliest wait. It is zero if no wait has an end, and for a workflow that has ended before it was due.
func DueTime(job *sqlq.Job) time.Time {
	switch {
	case isDelayed(job):
		return dueAfter(job.Due, openWaits(job))
	case job.Status == sqlq.JobCompleted && len(job.Steps) > 0 && job.Due.After(job.Processed):
		return time.Time{}
	}
	return job.Due
}

// SetDueTimes sets Due to the [DueTime] in the waiting jobs of a page without records. It sends one statement, and
// only if one of them is snoozed. queue is any queue of their table.
func SetDueTimes(ctx context.Context, queue sqlq.Browser, jobs []sqlq.Job) error {
	var ids []string
	for _, job := range jobs {
		if isDelayed(&job) && job.Snoozes > 0 {
			ids = append(ids, job.ID)
		}
	}
	table := action.InspectorOf(queue)
	if len(ids) == 0 || table == nil {
		return nil
	}
	waits, err := table.Waits(ctx, ids)
	for i, job := range jobs {
		jobs[i].Due = dueAfter(job.Due, waits[job.ID])
	}
	return err
}

func isDelayed(job *sqlq.Job) bool {
	return job.Status == sqlq.JobScheduled || job.Status == sqlq.JobRetrying
}

func dueAfter(stored time.Time, waits []steplog.Entry) (end time.Time) {
	if !slices.ContainsFunc(waits, func(e steplog.Entry) bool { return e.Kind != steplog.Sleep }) {
		return stored
	}
	for _, e := range waits {
		if !e.Until.IsZero() && e.HasDeadline() && (end.IsZero() || e.Until.Before(end)) {
			end = e.Until
		}
	}
	if !end.IsZero() && stored.After(end) { // the job was rescheduled
		return stored
	}
	return end
}
