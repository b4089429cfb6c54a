package schema

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/settlemq/settle/internal/hook"
)

// This file counts crashes for settle.Options.MaxCrashes. The count is a note in the Cause column, so
// it needs no migration, and a retry or a dead letter of any release replaces it.
//
//	interrupted by crashes: 1                    a claim found an expired lease
//	interrupted by crashes: 1, then started      written before the handler
//	interrupted by crashes: 1, then by one more  a claim found an expired lease after that
//
// A claim that finds the row released removes ", then started" instead.
const (
	notePrefix  = "interrupted by crashes: "
	noteStarted = ", then started"
	noteCrashed = ", then by one more"

	minNoteLength = 100 // with the mark of a row that waits in place
)

// CheckCrashCounting returns a ConfigError if the table's settings rule out MaxCrashes.
func CheckCrashCounting(t *Table, source string) error {
	own := &t.Statements
	var reason, fix string
	switch {
	case LeaseOf(t) == 0:
		reason = "only an expired lease shows that a process crashed"
		fix = "use the form sqlq.Lease"
	case t.Attempt == "" || t.Cause == "" || t.RetryAfter == "":
		reason = "the table needs Attempt, Cause and RetryAfter columns"
		fix = "add them and set their names in the Table"
	case t.Runs:
		reason = "with Runs, a suspect that waits for its turn would be overtaken by the rest of its batch"
		fix = "clear Table.Runs"
	case own.Claim != "" || len(own.Retry)+len(own.RetryAfter)+len(own.Release) > 0:
		reason = "custom Claim, Retry, RetryAfter and Release statements do not keep the crash count"
		fix = "use the built-in statements"
	default:
		return nil
	}
	return ConfigError(source, hook.SettingMaxCrashes, reason, fix+", or remove MaxCrashes")
}

// CountCrashes makes the statements that are built from l afterwards count crashes.
func CountCrashes(l *Layout, source string) error {
	if length := l.Column(RoleCause).Length; !CanMark(l) || length > 0 && length < minNoteLength {
		return ConfigError(source, hook.SettingMaxCrashes, fmt.Sprintf("column %q cannot hold the crash count", l.Cause),
			fmt.Sprintf("make it a text column of at least %d characters, or remove MaxCrashes", minNoteLength))
	}
	switch charset := l.Column(RoleCause).Charset; charset {
	case "ucs2", "utf16", "utf16le", "utf32": // MySQL's Join builds marks from ASCII bytes
		return ConfigError(source, hook.SettingMaxCrashes, fmt.Sprintf("column %q cannot hold the crash count in the character set %s", l.Cause, charset),
			"convert it to utf8mb4, or remove MaxCrashes")
	}
	l.countsCrashes = true
	if c := l.d.Claim(l); !strings.Contains(c.Rows, ClaimedAttempt(l, "t.")) && !strings.Contains(c.Rows, ClaimedAttempt(l, "")) {
		return ConfigError(source, hook.SettingMaxCrashes, "this database's claims do not count crashes", "remove MaxCrashes")
	}
	return nil
}

// StartNote returns the Cause of a row whose handler is about to start. The row has n crashes if its
// lease then expires.
func StartNote(n int) string { return notePrefix + strconv.Itoa(n-1) + noteStarted }

// CrashCount returns how many crashes have interrupted the row.
func (s *Scanner) CrashCount() int {
	if !s.CrashNote.Valid {
		return 0
	}
	_, count, _ := strings.Cut(s.CrashNote.String, notePrefix)
	count, crashed := strings.CutSuffix(count, noteCrashed)
	n, _ := strconv.Atoi(count)
	if crashed {
		n++
	}
	return max(n, 1)
}

// interrupted returns the condition that the last claim of a claimable row was never settled. prefix
// qualifies the columns.
func (l *Layout) interrupted(prefix string) string {
	return fmt.Sprintf("%s IS NOT NULL AND %s > 1 AND NOT %s", prefix+l.Q(RoleLockedUntil), prefix+l.Q(RoleAttempt), Marked(l, prefix))
}

// isNote returns the condition that a cause is a crash note.
func (l *Layout) isNote(cause string) string {
	return fmt.Sprintf("(%s LIKE %s OR %[1]s LIKE %[3]s)", cause, l.d.Literal(notePrefix+"%"), l.d.Literal(markStart+"%"+markEnd+notePrefix+"%"))
}

// ClaimedAttempt returns the value that a lease's claim gives the Attempt column. With MaxCrashes, an
// interrupted attempt is repeated.
func ClaimedAttempt(l *Layout, prefix string) string {
	attempt := prefix + l.Q(RoleAttempt)
	next := l.d.NextAttempt(l.Column(RoleAttempt), attempt)
	if !l.countsCrashes {
		return next
	}
	return fmt.Sprintf("CASE WHEN %s THEN %s ELSE %s END", l.interrupted(prefix), attempt, next)
}

// claimedNote returns a row's note after a claim, or NULL if it has none.
func (l *Layout) claimedNote(prefix string) string {
	cause := prefix + l.Q(RoleCause)
	ending := fmt.Sprintf("CASE WHEN %s THEN %s ELSE %s END", l.interrupted(prefix), l.d.Literal(noteCrashed), l.d.Literal(""))
	return fmt.Sprintf("CASE WHEN %s THEN REPLACE(%s, %s, %s) WHEN %s THEN %s END",
		l.isNote(cause), cause, l.d.Literal(noteStarted), ending, l.interrupted(prefix), l.d.Literal(notePrefix+"1"))
}

// noteClaim returns the assignment by which a claim updates the note, followed by a comma. It is empty
// without MaxCrashes.
func (l *Layout) noteClaim(prefix string) string {
	if !l.countsCrashes {
		return ""
	}
	return fmt.Sprintf("%s = COALESCE(%s, %s%[1]s), ", l.Q(RoleCause), l.claimedNote(prefix), prefix)
}

// noteField returns the expression by which a claim reads the note, before or after its UPDATE.
func (l *Layout) noteField(alias string, beforeUpdate bool) string {
	if alias != "" {
		alias += "."
	}
	if beforeUpdate {
		return l.claimedNote(alias)
	}
	cause := alias + l.Q(RoleCause)
	return fmt.Sprintf("CASE WHEN %s THEN %s END", l.isNote(cause), cause)
}

// clearNote returns the assignment that removes a note, for a settlement that stores no cause.
func (l *Layout) clearNote() []string {
	if !l.countsCrashes {
		return nil
	}
	cause := l.Q(RoleCause)
	return []string{fmt.Sprintf("%s = CASE WHEN %s THEN %s ELSE %[1]s END", cause, l.isNote(cause), l.Value(RoleCause, State{}))}
}

// markDeferral returns the assignment that marks a deferred FIFO row as waiting in place, and keeps
// its note. Without the mark, the end of the deferral would look like an expired lease.
func (l *Layout) markDeferral(per func(string) string) []string {
	if !l.countsCrashes || !l.FIFO {
		return nil
	}
	cause := l.Q(RoleCause)
	marked := func(rest string) string {
		return l.d.Join([]string{l.d.Literal(markStart), per("attempt") + " - 1", l.d.Literal(markEnd), rest})
	}
	return []string{fmt.Sprintf("%s = CASE WHEN %[1]s LIKE %s THEN %[1]s ELSE %[3]s END", cause, marked(l.d.Literal("%")), marked(l.noteField("", false)))}
}
