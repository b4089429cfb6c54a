package engine

import (
	"time"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps messages in the order of their publication. Claims sort by due time and id, so a
// row needs a later due time than its predecessor unless the ids ascend. The rows of a statement
// are spaced by a microsecond. Inserting a row takes longer than that, so the next statement starts
// after the last of those times.

// spacesRows reports whether only due times can keep the table's rows in order.
func spacesRows(l *schema.Layout) bool { return l.Column(schema.RoleID).Kind != schema.KindInteger }

// dueTime returns the expression for the due time of a new row.
func dueTime(l *schema.Layout) string {
	if d, ok := schema.DialectOf(l).(schema.StatementClock); ok && spacesRows(l) {
		return d.LaterThanStatement(l.Column(schema.RoleRetryAfter), ":delay")
	}
	return schema.DialectOf(l).Later(l.Column(schema.RoleRetryAfter), ":delay")
}

// stamp sets each row's time, for a dialect that uses the process clock. That clock may not have
// advanced since the previous call.
func (in *inserts) stamp(rows []outgoing) {
	now := time.Now().UnixMicro()
	step := int64(0)
	for spacesRows(in.layout) && step == 0 {
		first := now
		next := in.nextNow.Load()
		if next-now < time.Second.Microseconds() { // otherwise the clock was set back
			first = max(now, next)
		}
		if in.nextNow.CompareAndSwap(next, first+int64(len(rows))) {
			now = first
			step = 1
		}
	}
	for i := range rows {
		rows[i].Now = now + step*int64(i)
	}
}
