package admin

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// RepeatAttempt makes a delayed message due, and lowers its attempt count by one. The next delivery thus
// repeats the attempt that has failed, and another failure leaves the message with as many attempts as it had.
//
// failed is the message's Info.Attempts, which must be positive. RepeatAttempt changes nothing and returns
// [sqlq.ErrInFlight] if the message is no longer delayed or has another count.
func (q *Queue) RepeatAttempt(ctx context.Context, id string, failed int) error {
	a := q.reschedule(id, 0)
	makeDue := a.make
	a.busy = func(s sqlq.State) bool { return s != sqlq.StateDelayed }
	a.make = func(ctx context.Context, ex driver.Execer, m *messages, vs *schema.Values) (int64, error) {
		if n, err := makeDue(ctx, ex, m, vs); err != nil || n == 0 {
			return n, err
		}
		return m.uncountAttempt(ctx, ex, vs, int64(failed))
	}
	return q.alter(ctx, a, func(s *database.Shared, _ any) { database.WakeQueue(s, q.key, 0) })
}

// uncountAttempt sets the Attempt column of a locked row back to failed, the number of its last attempt.
func (m *messages) uncountAttempt(ctx context.Context, ex driver.Execer, vs *schema.Values, failed int64) (int64, error) {
	l := m.l
	d := schema.DialectOf(l)
	next := failed + 1
	set := fmt.Sprintf("%s = %d", l.Q(schema.RoleAttempt), failed)
	// The mark of a row that waits in place names the attempt. With an outdated mark, it would count as crashed.
	if mark := schema.Mark(l, schema.EventRetryInPlace, next); mark != "" {
		lowered := schema.Mark(l, schema.EventRetryInPlace, failed)
		set += fmt.Sprintf(", %s = REPLACE(%[1]s, %s, %s)", l.Q(schema.RoleCause), d.Literal(mark), d.Literal(lowered))
	}
	unchanged := fmt.Sprintf("%s = %s AND %s = %d", l.Q(schema.RoleID), l.In(schema.RoleID, ":id"), l.Out(schema.RoleAttempt, ""), next)
	update, err := schema.CompileStatement(d, fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), set, unchanged))
	if err != nil {
		return 0, err
	}
	n, err := update.Exec(ctx, ex, vs)
	if err == nil && n == 0 {
		return 0, sqlq.ErrInFlight
	}
	return n, err
}
