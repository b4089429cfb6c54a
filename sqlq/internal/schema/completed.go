package schema

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file keeps a process whose Table lacks ProcessedAt from running completed rows again.
//
// Such a process may not know of the column, but every claim form respects the due time. A completed row is
// therefore postponed by hiddenHours, which also sorts it behind the waiting rows of its FIFO key. Its
// expiry moves back as far, or to 1970 if it has none. Tools without the column refuse to make such a row
// due, while claims take the value for no expiry. revived.go undoes both changes.
//
// A table may also have completed rows that are not postponed, so a process looks for the column too.

// hiddenHours is 200 years, which fits a time.Duration in the polls of consumers.
const hiddenHours = 200 * 365 * 24

// isStandard reports whether the table derives from [sqlq.Standard]. Other programs may depend on the
// due times of a custom table.
func (l *Layout) isStandard() bool {
	s := sqlq.Standard("", "")
	return l.RetryAfter == s.RetryAfter && l.Headers == s.Headers && l.Cause == s.Cause
}

// shifts reports whether the table hides completed rows, and the role's column can hold the shifted
// times.
func (l *Layout) shifts(r Role) bool {
	switch {
	case !l.Has(RoleProcessedAt), !l.Has(r), !l.isStandard() && !l.Has(RoleFinalState):
		return false
	case l.Column(r).Parted: // there may be no partition for that time
		return false
	}
	return l.d.Epoch(l.Column(r)) != ""
}

// mayShift is like shifts, but also requires that nothing restricts the column.
func (l *Layout) mayShift(r Role) bool { return l.shifts(r) && !slices.Contains(l.restricted, r) }

// ReadRestrictions finds the columns that completion must leave unchanged, because the database may
// reject their shifted times. Call it before building statements that complete rows.
func ReadRestrictions(ctx context.Context, ex driver.Execer, l *Layout) error {
	if !l.shifts(RoleRetryAfter) {
		return nil
	}
	for _, r := range []Role{RoleRetryAfter, RoleExpiresAt} {
		if !l.shifts(r) {
			continue
		}
		restricts, err := l.d.RestrictsUpdate(ctx, ex, l, l.ColumnName(r))
		if err != nil {
			return fmt.Errorf("checking the constraints on column %q: %w", l.ColumnName(r), err)
		}
		if restricts {
			l.restricted = append(l.restricted, r)
		}
	}
	return nil
}

// RestrictionWarnings returns the warning for a table in which [ReadRestrictions] has found a column.
func RestrictionWarnings(l *Layout, source string) []error {
	if len(l.restricted) == 0 {
		return nil
	}
	return []error{fmt.Errorf("%s: a constraint, a trigger or a missing privilege restricts column %q, so completed rows are not hidden "+
		"from every process whose Table lacks ProcessedAt; set ProcessedAt in all processes", source, l.ColumnName(l.restricted[0]))}
}

// hide returns the assignments that hide a completed row, or nil if the table does not hide them.
func (l *Layout) hide() []string {
	if !l.mayShift(RoleRetryAfter) {
		return nil
	}
	d := l.d
	due := l.Q(RoleRetryAfter)
	from := fmt.Sprintf("CASE WHEN %s > %s THEN %[1]s ELSE %[2]s END", due, d.Epoch(l.Column(RoleRetryAfter)))
	set := []string{due + " = " + d.AddHours(from, hiddenHours)}
	if l.mayShift(RoleExpiresAt) {
		expires := l.Q(RoleExpiresAt)
		set = append(set, fmt.Sprintf("%s = CASE WHEN %[1]s > %s THEN %s ELSE COALESCE(%[1]s, %[2]s) END",
			expires, d.Epoch(l.Column(RoleExpiresAt)), d.AddHours(expires, -hiddenHours)))
	}
	return set
}

// ExpiryBeforeCompletion returns the expiry that a row had before it was hidden. Both values are
// microseconds since 1970, and a result that is not positive means no expiry.
func ExpiryBeforeCompletion(expires int64) int64 {
	if expires < 0 {
		return expires + Micros(hiddenHours*time.Hour)
	}
	return expires
}

// ExpiresWithin returns the condition that a row t expires within :delay microseconds. A hidden row
// meets it, unless the layout can tell that the row is no longer completed.
func ExpiresWithin(l *Layout) string {
	expires := "t." + l.Q(RoleExpiresAt)
	column := l.Column(RoleExpiresAt)
	if l.shifts(RoleExpiresAt) {
		expires = l.restoredExpiry(expires, "CASE WHEN "+expires+" > "+l.d.Epoch(column)+" THEN "+expires+" END")
	}
	within := expires + " <= " + l.d.Later(column, ":delay")
	if l.Has(RoleSteps) {
		within += " AND NOT " + HasFinishedStep(l, "t.")
	}
	return within
}

// restoredExpiry returns the original value of an expiry that was moved back, or otherwise if it was not.
func (l *Layout) restoredExpiry(expires, otherwise string) string {
	d := l.d
	return fmt.Sprintf("CASE WHEN %s < %s THEN %s ELSE %s END", expires, d.Epoch(l.Column(RoleExpiresAt)), d.AddHours(expires, hiddenHours), otherwise)
}

// DueBeforeCompletion returns the due time that a completed row had before it was hidden.
func DueBeforeCompletion(due time.Time) time.Time {
	if time.Until(due) > hiddenHours/2*time.Hour {
		return due.Add(-hiddenHours * time.Hour)
	}
	return due
}

// Completing returns the assignments that complete a row without a settlement.
func Completing(l *Layout) []string {
	return append(l.hide(), l.Q(RoleProcessedAt)+" = "+l.d.Now(l.Column(RoleProcessedAt)))
}

// RestoredDue returns an expression for the due time that a completed row had before it was hidden.
func RestoredDue(l *Layout) string {
	due := l.Q(RoleRetryAfter)
	if !l.shifts(RoleRetryAfter) {
		return due
	}
	hidden := l.d.AddHours(l.d.Now(l.Column(RoleRetryAfter)), hiddenHours/2)
	return fmt.Sprintf("CASE WHEN %s > %s THEN %s ELSE %[1]s END", due, hidden, l.d.AddHours(due, -hiddenHours))
}

// unnamedColumn is a standard table's processed_at column that the Table does not name. Statements
// skip the rows that it marks, but an ack still deletes its row.
type unnamedColumn struct {
	name    string // empty if there is none
	polling bool   // the condition is for [Dialect.Due]
}

// findProcessedAt returns the name of the table's [unnamedColumn], or "". An application may have a
// column of that name too. The column is settle's if the table has the job record, a claim index
// that involves the column, or settle's index for purges.
func (l *Layout) findProcessedAt(ctx context.Context, ex driver.Execer) (string, error) {
	preset := sqlq.Jobs("", "")
	c, ok := l.found[preset.ProcessedAt]
	roles := l.columns()
	if !ok || l.Has(RoleProcessedAt) || !l.isStandard() || c.NotNull || c.Default || c.ReadOnly || slices.Contains(roles[:], c.Name) {
		return "", nil
	}
	_, hasState := l.found[preset.FinalState]
	_, hasHistory := l.found[preset.History]
	if hasState && hasHistory {
		return c.Name, nil
	}
	indexed, err := l.d.HasIndexOn(ctx, ex, l, c.Name, l.RetryAfter, l.ID)
	if err == nil && !indexed {
		indexed, err = l.d.HasPurgeIndex(ctx, ex, l, c.Name)
	}
	if err != nil || !indexed {
		return "", err
	}
	return c.Name, nil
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
