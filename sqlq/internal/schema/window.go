package schema

import (
	"fmt"
	"strings"
)

// Window selects claimable rows that are adjacent in the claim index. If the table has priorities,
// they all have the priority :priority.
type Window struct {
	// NullPriority selects the rows without a priority instead.
	NullPriority bool
	// NullDue selects the rows whose RetryAfter is NULL, instead of those whose time has come.
	NullDue bool
	// From starts the window at the row with the id :floor_id and, if [Window.Timed], the due time
	// :floor in microseconds. That row need not exist.
	From bool
}

// Timed reports whether the window's rows are ordered by due time before id.
func (w Window) Timed(l *Layout) bool { return l.Has(RoleRetryAfter) && !w.NullDue }

// Where returns the condition that a row t is in the window, except for From.
func (w Window) Where(l *Layout) string {
	all := []string{l.Mine("t")}
	switch priority := "t." + l.Q(RolePriority); {
	case w.NullPriority:
		all = append(all, priority+" IS NULL")
	case l.Has(RolePriority):
		all = append(all, priority+" = "+l.In(RolePriority, ":priority"))
	}
	switch due := "t." + l.Q(RoleRetryAfter); {
	case w.NullDue:
		all = append(all, due+" IS NULL")
	case l.Has(RoleRetryAfter):
		all = append(all, due+" <= "+l.d.Now(l.Column(RoleRetryAfter)))
	}
	free := fmt.Sprintf("(t.%s IS NULL OR t.%[1]s <= %s)", l.Q(RoleLockedUntil), l.d.Now(l.Column(RoleLockedUntil)))
	return strings.Join(append(all, free), " AND ")
}

// CanExclude reports whether claims can skip rows by key. A custom claim accepts no list of ids,
// and a FIFO claim depends on the rows that it skips.
func CanExclude(l *Layout) bool {
	return LeaseOf(&l.Table) > 0 && !l.FIFO && l.Statements.Claim == "" && CanSnooze(&l.Table)
}

// WindowQuery describes a query of a window. It returns four columns: the ID, the due time, the Key
// and the Headers. The last two are NULL unless requested.
type WindowQuery struct {
	Window
	Key, Headers bool
	// Listed selects the window's rows that are in :among, in any order.
	Listed bool
}

// Compile returns the query for a layout that [CanExclude].
func (q WindowQuery) Compile(l *Layout) (*Statement, error) {
	column := func(r Role, wanted bool, otherwise string) string {
		if wanted && l.Has(r) {
			return l.Out(r, "t")
		}
		return otherwise
	}
	columns := []string{l.Out(RoleID, "t"), column(RoleRetryAfter, true, "0"), column(RoleKey, q.Key, "NULL"), column(RoleHeaders, q.Headers, "NULL")}
	for i := range columns { // an ORDER BY must not resolve to these
		columns[i] += fmt.Sprintf(" AS settle_%d", i)
	}
	list := strings.Join(columns, ", ")
	if !q.Listed {
		return CompileStatement(l.d, l.d.ScanWindow(l, q.Window, list))
	}
	byID := *l
	byID.Index.Claim = l.Column(RoleID).Index
	const text = "SELECT %s FROM %s WHERE %s AND CASE WHEN %s THEN 1 ELSE 0 END = 1" // CASE keeps the planner from the claim index
	return CompileStatement(l.d, fmt.Sprintf(text, list, l.d.Walked(&byID), l.Among("t"), q.Where(l)))
}

// NextLevel returns a query for the highest priority of the queue's rows, or with below, for the
// highest below :priority.
func NextLevel(l *Layout, below bool) (*Statement, error) {
	priority := "t." + l.Q(RolePriority)
	bound := "IS NOT NULL"
	if below {
		bound = "< " + l.In(RolePriority, ":priority")
	}
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %[1]s %[4]s ORDER BY %[1]s DESC", priority, l.d.Walked(l), l.Mine("t"), bound)
	return CompileStatement(l.d, l.d.First(text, 1))
}

// WithListedClaim returns a copy of t whose claim takes the rows in :among.
func WithListedClaim(l *Layout, t *Statements) (_ *Statements, err error) {
	listed := *t
	listed.Single = nil
	listed.Claim, err = CompileStatement(l.d, l.d.ClaimListed(l))
	return &listed, err
}
