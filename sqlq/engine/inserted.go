package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/settlemq/settle"
)

// This file is about what became of rows whose INSERT has not failed: it may have put nothing into the table, because of a key that is taken, or
// because a trigger, a rule or a conflict clause keeps the row out in silence.

// tell says of messages that are not in the table, though nothing failed, why that is. It returns those that are to be inserted again.
func (q *Queue) tell(ctx context.Context, ex Execer, in *inserts, rows []outgoing) (again []outgoing) {
	lost := sync.OnceValue(func() bool { // the table may have changed
		lacks, err := in.layout.Lacks(ctx, ex)
		return lacks || err != nil
	})
	for i := range rows {
		o := &rows[i]
		o.runs++
		switch {
		case o.found == OnceDone:
			o.acknowledge()
		case o.found == OnceTaken:
			o.fail(settle.Permanent(fmt.Errorf("%s: Message.ID or another unique value conflicts with an existing row", q.name)))
		case o.found == OnceThere || !in.lacks || !lost():
			o.acknowledge()
			if o.tell {
				o.fail(fmt.Errorf("%s: key %q: %w", q.name, o.unique.key, settle.ErrDuplicate))
			}
		case o.found == onceUnseen && o.runs < MaxOnce:
			again = append(again, *o)
		default:
			o.fail(settle.Permanent(fmt.Errorf("%s: publishing: %w", q.name, KeptOut(in.layout.Name))))
		}
	}
	return again
}

// noted has o know whether its INSERT, a step, has put a row into the table.
func (o *outgoing) noted(s Step, lacks bool) Step {
	o.found = OnceDone
	if lacks {
		s.Touched = func(n int64) {
			if n == 0 {
				o.found = OnceKeptOut
			}
		}
	}
	return s
}

// Counts reports whether a successful INSERT may affect no row, so that the caller must check the
// row count.
func (l *Layout) Counts() bool { return l.d.Missing(l) != "" }

// Lacks reports whether a successful INSERT that affected no row has lost its message. It returns
// false if that cannot happen, or if a trigger or rule may have written the row elsewhere.
func (l *Layout) Lacks(ctx context.Context, ex Execer) (bool, error) {
	if !l.Counts() {
		return false, nil
	}
	return queryOne(ctx, ex, l.d.Missing(l), nil, new(int))
}

// KeptOut returns the error for a message whose INSERT succeeded but stored no row.
func KeptOut(table string) error {
	return &settle.RefusedError{Reason: fmt.Sprintf("a trigger, rule or conflict clause of table %q that discards inserts", table), Err: errKeptOut}
}

var errKeptOut = errors.New("the INSERT succeeded but stored no row")
