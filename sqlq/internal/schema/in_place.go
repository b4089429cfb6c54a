package schema

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A FIFO row waits in place if a delay must not change its position. Its RetryAfter column stays as
// it is, and LockedUntil holds the end of the delay. Claims of every release treat the row as
// running, and so skip its key.
//
// A mark at the start of the Cause column distinguishes such a row from one that is running. It names
// the value of the Attempt column, so any claim invalidates it by counting the next attempt.

const markStart, markEnd = "[waiting for attempt ", "] "

var markPattern = regexp.MustCompile("^" + regexp.QuoteMeta(markStart) + `\d+` + regexp.QuoteMeta(markEnd))

// InPlace reports whether the event makes a row wait in place.
func (e Event) InPlace() bool { return e == EventRetryInPlace || e == EventSnoozeInPlace }

// CanMark reports whether the table has the columns that the mark needs.
func CanMark(l *Layout) bool {
	_, typed := l.d.(Server) // SQLite stores text in any column
	return l.Has(RoleLockedUntil) && l.Has(RoleAttempt) && l.Has(RoleCause) && (!typed || l.Column(RoleCause).Kind == KindText)
}

// Mark returns the mark for a row that the event leaves waiting, or "" if it cannot have one. attempt
// is the row's Attempt column while it is claimed.
func Mark(l *Layout, e Event, attempt int64) string {
	if e == EventSnoozeInPlace {
		attempt--
	}
	if most := l.Column(RoleAttempt).Max; !CanMark(l) || attempt >= MaxAttempt || most > 0 && attempt >= most {
		return "" // a claim would leave the attempt unchanged
	}
	return fmt.Sprint(markStart, attempt, markEnd)
}

// Unmarked returns a stored cause without its mark.
func Unmarked(cause string) string { return cause[len(markPattern.FindString(cause)):] }

// Marked returns the condition that a row has a valid mark, so that its LockedUntil is not a lease.
// It is never NULL. prefix qualifies the columns. The table must meet [CanMark].
func Marked(l *Layout, prefix string) string {
	pattern := l.d.Join([]string{l.d.Literal(markStart), prefix + l.Q(RoleAttempt), l.d.Literal(markEnd + "%")})
	return fmt.Sprintf("((%s%s LIKE %s) IS TRUE)", prefix, l.Q(RoleCause), pattern)
}

// inPlace returns the statements of EventRetryInPlace or EventSnoozeInPlace. Custom statements for an
// immediate retry or a release run first. They lock the row, so the last statement needs no fence.
func (l *Layout) inPlace(e Event) []string {
	set := append(l.recordChange(e, NamedParam).Set, l.Q(RoleLockedUntil)+" = "+l.delayedUntil(RoleLockedUntil, ":delay"))
	custom := l.Statements.Retry
	cause := l.In(RoleCause, ":cause")
	if e == EventSnoozeInPlace {
		custom = l.Statements.Release
		set = append(set, l.snoozeCount()...)
		if len(custom) == 0 && l.Has(RoleAttempt) {
			set = append(set, l.Q(RoleAttempt)+" = :attempt - 1")
		}
		if CanMark(l) { // :cause is only the mark; keep the last error if it has that mark already
			set = append(set, fmt.Sprintf("%s = CASE WHEN %[1]s LIKE %s THEN %[1]s ELSE %[3]s END", l.Q(RoleCause), l.d.Join([]string{cause, "'%'"}), cause))
		}
	} else if l.Has(RoleCause) {
		set = append(set, l.Q(RoleCause)+" = "+cause)
	}
	if len(custom) == 0 {
		return []string{l.update(Change{Set: set})}
	}
	return append(slices.Clone(custom), l.updateByID(set))
}

// updateByID returns the statement that applies assignments to a row that is already locked.
func (l *Layout) updateByID(set []string) string {
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s = %s", l.Ref(), strings.Join(set, ", "), l.Q(RoleID), l.In(RoleID, ":id"))
}
