package consume

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file commits an ack with its handler's transaction. If that fails, the handler's writes are gone, and
// the message is retried after its backoff.

// errTxFailed attributes a failed commit to the handler.
var errTxFailed = errors.New("handler transaction aborted by a failed statement or a rollback; wrap statements that may fail in a savepoint")

// ackTx applies an ack in the handler's transaction and commits. With deferred, it checks deferred
// constraints before the commit, so that a violation leaves the transaction open.
//
// After an error, open reports that the transaction is still open. refused reports that the change to the
// queue row is at fault, and not the handler's writes.
func (s *settler) ackTx(ctx context.Context, tx driver.Tx, j *job, deferred bool, after ...driver.Step) (open, refused bool, err error) {
	if tx.Spoiled() {
		return true, false, errTxFailed
	}
	if err := s.withDeadlineShare(ctx, func(ctx context.Context) error { return s.applyAll(ctx, tx, []*job{j}) }); err != nil {
		return true, s.queue.DB.Answered(err), err
	}
	if !j.touched {
		claimed, err := s.stillClaimed(ctx, tx, j.row)
		if claimed {
			return true, true, s.suppressedError(j)
		}
		return true, false, errors.Join(errUntouched, err)
	}
	if deferred {
		if err := s.checkDeferred(ctx, tx); err != nil {
			return true, s.aboutQueueRow(ctx, err) || s.classify(err).Conflict, err
		}
	}
	// Unlike other writes, the commit is not limited to a share of the lease or the deadline. No other
	// connection could repeat it, so ending it early would only lose the handler's work.
	if err := tx.Commit(ctx, nil, after); err != nil {
		return false, s.aboutQueueRow(ctx, err) || s.classify(err).Conflict, err
	}
	return false, false, nil
}

// checkDeferred checks deferred constraints now instead of at commit.
func (s *core) checkDeferred(ctx context.Context, tx driver.Tx) error {
	if d, ok := s.queue.DB.Dialect.(schema.Server); ok && d.Immediate() != "" {
		return tx.Batch(ctx, []driver.Step{{SQL: d.Immediate()}})
	}
	return nil
}

// aboutQueueRow reports whether a commit was rejected because of the change to the queue row. The
// handler's writes may also be at fault.
func (s *core) aboutQueueRow(ctx context.Context, err error) bool {
	if !s.queue.DB.Answered(err) {
		return false
	}
	ours, unclear := s.queue.DB.Dialect.OfTable(s.statementContext(ctx), s.queue.DB.DB, s.layout, err)
	return ours && unclear == nil
}

// undo frees a row whose transaction did not commit. The handler's writes are gone, so the message
// must be redelivered and can no longer be acked. If the row is missing, the transaction did
// commit.
//
// A handler can break its own transaction, so this is an ordinary retry. The attempt is refunded if the
// database then proves to be unavailable on another connection too.
func (s *settler) undo(ctx context.Context, j *job, cause error, by driver.Run) {
	r := j.row
	j.undone = true
	event, vs := s.undoing(j, errors.Join(errUndone, cause))
	var touched bool
	var result error
	err := by(ctx, func(ex driver.Execer) (err error) {
		touched, err = s.exec(ctx, ex, event, r, &vs)
		if err == nil && touched && j.s.Verdict.Event != nil { // a custom event may have ended the message without changing the fence
			touched, err = s.matches(ctx, ex, s.stmts.StillQueued, r)
		}
		if err == nil && !touched {
			result = s.unconfirmedResult(ctx, ex, j)
		}
		return err
	})
	switch {
	case err != nil:
		if s.queue.DB.Refuses(err) {
			j.fit = fitNone
		}
		j.refund = !s.queue.DB.OneWriter && s.classify(err).Retryable() && !s.classify(err).Waited
		j.s.Err = fmt.Errorf("%s: row %s: commit outcome not yet known: %w", s.source, schema.IDText(r.id), errors.Join(cause, err))
	case touched:
		j.s.Err = settle.Permanent(fmt.Errorf("%s: row %s: commit failed; the handler's writes are rolled back and the message will be redelivered: %w",
			s.source, schema.IDText(r.id), errors.Join(cause, errUndone)))
	case s.holder.ours(r):
		j.s.Err = result
	default:
		j.s.Err = lostRow(s.source, r.id)
	}
}

// undoing returns the event and the values with which undo frees the row of j. If the table cannot store the
// retry or has rejected it, the row is only unlocked.
func (s *settler) undoing(j *job, cause error) (schema.Event, schema.Values) {
	verdict := settle.Verdict{Action: settle.ActionRetry, Cause: cause, Delay: j.row.RetryDelay()}
	retry := &job{tries: j.tries, row: j.row, s: &settle.Settlement{Verdict: verdict}}
	event := s.event(retry)
	if !j.refund && j.fit == fitAll && len(s.statementsFor(event).Events[event]) > 0 {
		return event, s.settlementValues(retry, event, s.markedCause(retry))
	}
	vs := s.valuesOf(j.row)
	vs.Record = j.row.recorder.values(schema.EventFree, verdict)
	if j.refund {
		return schema.EventRelease, vs
	}
	return schema.EventFree, vs
}

// backoffSteps returns the statement that delays a locked row after its handler's transaction has failed, or
// none if the table cannot delay rows.
func (s *settler) backoffSteps(r *row) []driver.Step {
	delay := r.RetryDelay()
	if delay <= 0 || !schema.CanDefer(s.layout) || len(s.stmts.DeferClaimed) == 0 {
		return nil
	}
	vs := s.valuesOf(r)
	vs.Delay = schema.Micros(delay)
	st := s.stmts.DeferClaimed[len(s.stmts.DeferClaimed)-1] // an earlier one would refund the attempt
	return []driver.Step{{SQL: st.SQL, Args: st.Args(&vs)}}
}

// backOff runs backoffSteps after the transaction of a locked row has ended with the given error. It uses the
// row's own connection, because the handlers may hold all others. It leaves a row alone that another consumer
// has locked since.
func (s *settler) backOff(ctx context.Context, conn driver.Conn, r *row, why error) error {
	steps := s.backoffSteps(r)
	if len(steps) == 0 || driver.IsUnsure(why) || !s.queue.DB.Answered(why) && !errors.Is(why, errTxFailed) {
		return nil
	}
	ctx = s.statementContext(ctx)
	if s.stmts.Relock == nil { // the session still has the row's advisory lock
		return conn.Batch(ctx, steps)
	}
	tx, err := conn.Begin(ctx)
	if err != nil {
		return err
	}
	vs := s.valuesOf(r)
	if kept, err := finds(ctx, tx, s.stmts.Relock, &vs); err != nil || !kept {
		return errors.Join(err, tx.Rollback(ctx))
	}
	return tx.Commit(ctx, steps, nil)
}

var errUndone = errors.New("transaction rolled back")

// errUntouched reports that a handler's transaction was rolled back because its row no longer
// exists.
var errUntouched = errors.New("row missing at settlement; a handler must not change or delete its own row, Ack removes it")
