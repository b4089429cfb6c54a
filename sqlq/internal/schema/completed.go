package schema

import (
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file keeps a process whose Table lacks ProcessedAt from running completed rows again.
//
// A released process cannot learn of the column, but every claim form respects the due time. A
// completed row is therefore postponed by hiddenHours, which also sorts it behind the waiting rows of
// its FIFO key. It expires as well, so that an operator with a released tool cannot make it due.
//
// Release 6133a07 completes rows without postponing them, so this release also looks for the column.

// hiddenHours is 200 years, which fits a time.Duration in the polls of released consumers.
const hiddenHours = 200 * 365 * 24

// isStandard reports whether the table derives from [sqlq.Standard]. Other programs may depend on the
// due times of a custom table.
func (l *Layout) isStandard() bool {
	s := sqlq.Standard("", "")
	return l.RetryAfter == s.RetryAfter && l.Headers == s.Headers && l.Cause == s.Cause
}

// hide returns the assignments that hide a completed row, or nil if the table does not hide them.
func (l *Layout) hide() (set []string) {
	d, ok := l.d.(TimeShifter)
	due := l.Column(RoleRetryAfter)
	if !ok || !l.Has(RoleProcessedAt) || !l.Has(RoleRetryAfter) || due.Parted || !l.isStandard() && !l.Has(RoleFinalState) {
		return nil // a partitioned table may have no partition for that time
	}
	later := d.AddHours(due, l.Q(RoleRetryAfter), hiddenHours)
	if later == "" {
		return nil
	}
	set = append(set, l.Q(RoleRetryAfter)+" = "+later)
	if l.Has(RoleExpiresAt) {
		set = append(set, fmt.Sprintf("%s = CASE WHEN %[1]s < %s THEN %[1]s ELSE %[2]s END", l.Q(RoleExpiresAt), l.d.Now(l.Column(RoleExpiresAt))))
	}
	return set
}

// DueBeforeCompletion returns the due time that a completed row had before it was hidden.
func DueBeforeCompletion(due time.Time) time.Time {
	if time.Until(due) > hiddenHours/2*time.Hour {
		return due.Add(-hiddenHours * time.Hour)
	}
	return due
}

// unnamedColumn is a standard table's processed_at column that the Table does not name. Statements
// skip the rows that it marks, but an ack still deletes its row.
type unnamedColumn struct {
	name    string // empty if there is none
	polling bool   // the condition is for [Dialect.Due]
}

// findProcessedAt returns the name of the table's [unnamedColumn], or "".
func (l *Layout) findProcessedAt() string {
	c, ok := l.found[sqlq.Jobs("", "").ProcessedAt]
	if !ok || l.Has(RoleProcessedAt) || !l.isStandard() || c.NotNull || c.Default || c.ReadOnly {
		return ""
	}
	for _, name := range l.columns() {
		if name == c.Name {
			return ""
		}
	}
	return c.Name
}

// notCompleted returns the condition that the unnamed column does not mark a row. A poll accepts any
// delayed row, because it would otherwise read all completed rows to find the next due time.
func (l *Layout) notCompleted(prefix string) string {
	condition := prefix + l.d.Quote(l.unnamed.name) + " IS NULL"
	if l.unnamed.polling {
		return fmt.Sprintf("(%s OR %s%s > %s)", condition, prefix, l.Q(RoleRetryAfter), l.d.Now(l.Column(RoleRetryAfter)))
	}
	return condition
}

// forPolling returns the layout for [Dialect.Due].
func (l *Layout) forPolling() *Layout {
	polling := *l
	polling.unnamed.polling = true
	return &polling
}

// CompletedColumn returns the quoted name of the column that marks completed rows, or "".
func CompletedColumn(l *Layout) string {
	if name := FirstOf(l.ProcessedAt, l.unnamed.name); name != "" {
		return l.d.Quote(name)
	}
	return ""
}
