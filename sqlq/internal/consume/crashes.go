package consume

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// checkCauseReadable verifies the one privilege that claims need only with MaxCrashes.
func (q *Queue) checkCauseReadable(ctx context.Context, l *schema.Layout) error {
	probe := fmt.Sprintf("SELECT %s FROM %s WHERE 1 = 0", l.Q(schema.RoleCause), l.Ref())
	if _, err := driver.QueryOne(ctx, database.SharedQueries(q.DB), probe, nil); err != nil {
		return q.DB.Dialect.Explain(q.Name, fmt.Errorf("checking SELECT on column %q, which MaxCrashes needs: %w", l.Cause, err))
	}
	return nil
}

// storeCrashes implements [settle.Traits].StoreCrashes. n is never 0, because the table stores delays.
func (s *core) storeCrashes(ctx context.Context, d *settle.Delivery, n int) error {
	r := d.Native.(*row)
	if r.tx != nil { // handlerTxs.noteStart has written it
		return r.tx.noteErr
	}
	return s.writeStartNote(ctx, r, n, s.run.run)
}

// noteStart stores the next crash count of an interrupted row before its handler's transaction takes
// the only write lock. That precedes the runtime's refund of a lost lease, so the stored count keeps
// rising, although the process that lost the lease does not act on it. The caller holds the gate.
func (s *handlerTxs) noteStart(ctx context.Context, r *row) error {
	if r.Crashes == 0 {
		return nil
	}
	return s.writeStartNote(ctx, r, r.Crashes+1, s.behind)
}

// writeStartNote writes [schema.StartNote] under the row's fence, which a renewal may be changing.
func (s *core) writeStartNote(ctx context.Context, r *row, n int, by driver.Run) error {
	err := s.fenced(ctx, r, func(vs *schema.Values) (bool, error) {
		vs.Cause = schema.StartNote(n)
		var written int64
		err := by(ctx, func(ex driver.Execer) (err error) {
			written, err = s.stmts.StartNote.Exec(s.statementContext(ctx), ex, vs)
			return err
		})
		return written > 0, err
	})
	if err == nil || isGone(err) {
		return err
	}
	failed := fmt.Errorf("%s: row %s: %w", s.source, schema.IDText(r.id), err)
	if class := s.classify(err); class.Answered && class.Kind == schema.Refused {
		return &settle.RefusedError{Reason: class.Reason, Err: failed}
	}
	return failed
}
