package schedule

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deals with the job that holds the key that the scheduler gives a run at start. If that job
// waits for a retry, it becomes due, because the process that starts may have the fix. That run repeats the
// attempt that has failed, so it is never the job's last, whichever limit its consumer has.

// holderState is what has become of the job that holds a key.
type holderState int

const (
	holderLeft    holderState = iota // it is unchanged, or its state is unknown
	holderMadeDue                    // it was waiting for a retry
	holderMissing                    // no unfinished job has the key
)

// retryHolder makes the job with the key of m due, if it waits for a retry. It logs a failure, because the
// start is already committed.
func (r *runner) retryHolder(ctx context.Context, p *entryState, m settle.Message) holderState {
	queue, ok := queueOf(p.To, m)
	if !ok {
		return holderLeft
	}
	holder, err := queue.GetUnique(ctx, m.Unique.Key)
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return holderMissing
	case err == nil && !waitsForRetry(&holder):
		return holderLeft
	case err == nil:
		err = r.makeDue(ctx, p, queue, &holder)
	}
	switch {
	case err == nil:
		r.Logger.InfoContext(ctx, "schedule: waiting retry made due at start", "entry", p.Name, "job", holder.ID)
		return holderMadeDue
	case errors.Is(err, sqlq.ErrNotFound), errors.Is(err, sqlq.ErrInFlight), ctx.Err() != nil:
	default:
		r.Logger.WarnContext(ctx, "schedule: checking the unfinished job at start failed", "entry", p.Name, "error", err,
			"hint", "a waiting retry keeps its delay; to run it at start, the scheduler needs SELECT and UPDATE on the queue table")
	}
	return holderLeft
}

// makeDue repeats a job's failed attempt. If the database rejects that, the job's next attempt becomes due.
func (r *runner) makeDue(ctx context.Context, p *entryState, queue sqlq.Queue, holder *sqlq.Info) error {
	rejection := r.adminOf(queue).RepeatAttempt(ctx, holder.ID, holder.Attempts)
	if !isRejected(r.table.DB, rejection) {
		return rejection
	}
	if err := queue.Reschedule(ctx, holder.ID, 0); err != nil {
		return err
	}
	r.Logger.WarnContext(ctx, "schedule: the run at start uses up an attempt", "entry", p.Name, "reason", rejection,
		"hint", "frequent starts can dead-letter the job; allow the scheduler to UPDATE the attempt and cause columns")
	return nil
}

// adminOf returns the administration of a queue in the scheduler's database.
func (r *runner) adminOf(queue sqlq.Queue) *admin.Queue {
	db := r.table.DB
	table := database.BindTable(db, queue.Table())
	return admin.NewQueue(db, table, queue.Name(), schema.KeyOf(&table, db.Dialect), nil, nil)
}

// queueOf returns the queue table that receives m.
func queueOf(to Target, m settle.Message) (sqlq.Queue, bool) {
	if table, ok := to.(sqlq.Browser); ok && m.To != "" {
		return table.WithQueue(m.To), true
	}
	queue, ok := to.(sqlq.Queue)
	return queue, ok && (m.To == "" || m.To == queue.Table().GroupValue)
}

// waitsForRetry reports whether a job is delayed by a failed attempt, and not by a sleep or its own delay.
// Without the job record, a job that has ever slept may be sleeping.
func waitsForRetry(job *sqlq.Info) bool {
	switch {
	case job.State != sqlq.StateDelayed || job.Attempts == 0:
		return false
	case len(job.History) == 0:
		return job.Snoozes == 0
	}
	return job.History[len(job.History)-1].Outcome == "retried"
}
