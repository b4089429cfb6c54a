package consume

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file makes a job's attempts count from its last progress. The Attempt column is part of the fence, so it
// stays as it is while the job runs. The settlement that returns the row to its queue then resets it, with a
// second statement in the same transaction. A first attempt has nothing to reset, and is settled as usual.

// afterFirstClaim is the Attempt column while the first attempt runs.
const afterFirstClaim = 2

// KeepsAttempts implements record.AttemptKeeper. A consumer's progress with a batch's dead letter resets nothing,
// because only the attempts of that row distinguish it from a pending member; see [schema.IsLiveMember].
func (r *row) KeepsAttempts() bool { return r.deadMember || r.sess.stmts.ResetAttempts == nil }

// NoteProgress implements record.Progressing.
func (r *row) NoteProgress() { r.progressed.Store(!r.KeepsAttempts()) }

// Progressed implements record.Progressing.
func (r *row) Progressed() bool { return r.progressed.Load() }

// resetsAttempts reports whether the event must leave the row as if its run had been attempt 1. A job that has
// ended keeps its count, because a dead letter must have spent an attempt.
func (j *job) resetsAttempts(e schema.Event) bool {
	switch e {
	case schema.EventRetry, schema.EventRetryAfter, schema.EventRetryInPlace, schema.EventSnooze, schema.EventSnoozeInPlace, schema.EventRelease:
		return j.afterProgress
	}
	return false
}

// resetAttempts resets the count of a row to which ex has just applied an event with the values vs.
//
// The cause of an earlier attempt goes with the count. In a FIFO queue it may have a mark, which would become valid
// again when a claim reaches the attempt that it names, and the running row would then look as if it waited.
func (s *settler) resetAttempts(ctx context.Context, ex driver.Execer, j *job, e schema.Event, vs schema.Values) error {
	vs.Attempt = afterFirstClaim
	if e.Refunds() {
		vs.Attempt--
		if !e.InPlace() {
			vs.Cause = s.causeOf(j, nil)
		}
	}
	_, err := s.stmts.ResetAttempts.Exec(s.statementContext(ctx), ex, &vs)
	return err
}
