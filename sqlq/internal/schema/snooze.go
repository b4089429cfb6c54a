package schema

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// A snooze is a release that also sets the due time and increments the Snoozes column.

// CanSnooze reports whether the table can apply a snooze wherever it can apply a delayed retry. It
// cannot if only custom statements know how to delay a row.
func CanSnooze(t *Table) bool { return t.RetryAfter != "" || len(t.Statements.RetryAfter) == 0 }

// defersByLease reports whether the event hides the row with a lease instead of a due time. A FIFO
// row that waits for a shared limit thereby stays first among the rows of its key.
func (l *Layout) defersByLease(e Event) bool { return e == EventDefer && l.FIFO }

// postponement returns the assignments that EventSnooze or EventDefer adds to a release.
func (l *Layout) postponement(e Event, per func(string) string) (c Change) {
	until := RoleRetryAfter
	if l.defersByLease(e) {
		until = RoleLockedUntil
	}
	if l.Has(until) {
		due := l.d.Later(l.Column(until), per("delay"))
		if e == EventSnooze {
			due = l.delayedUntil(until, per("delay"))
		}
		c.Set = []string{l.Q(until) + " = " + due}
		c.Lists = []string{"delay"}
	}
	if e == EventSnooze {
		c.Set = append(c.Set, l.snoozeCount()...)
		c.Set = append(c.Set, l.clearNote()...)
	} else {
		c.Set = append(c.Set, l.markDeferral(per)...)
	}
	return c
}

// snoozeCount returns the assignment that counts a snooze, if the table has the column.
func (l *Layout) snoozeCount() []string {
	if !l.Has(RoleSnoozes) {
		return nil
	}
	most := int64(math.MaxInt32)
	if limit := l.Column(RoleSnoozes).Max; limit > 0 {
		most = min(most, limit)
	}
	return []string{fmt.Sprintf("%s = CASE WHEN %[1]s >= %d THEN %[1]s WHEN %[1]s > 0 THEN %[1]s + 1 ELSE 1 END", l.Q(RoleSnoozes), most)}
}

// customSnooze returns the statements of EventSnooze or EventDefer for a table with a custom
// release, which may undo more of a claim than the built-in one. The last statement needs no fence,
// because the release has locked the row in the same transaction.
func (l *Layout) customSnooze(e Event, release []string) []string {
	c := l.postponement(e, NamedParam)
	if len(c.Set) == 0 {
		return release
	}
	return append(slices.Clone(release), l.updateByID(c.Set))
}

// UncountedSnoozes returns the warning for a table that lacks the Snoozes column that t names, or
// nil. It is reported at the first snooze, so that programs that never snooze are not warned.
func UncountedSnoozes(t *Table, l *Layout, source string) error {
	if t.Snoozes == "" || l.Has(RoleSnoozes) {
		return nil
	}
	return fmt.Errorf("%s: the table has no column %q, so Delivery.Snoozes stays 0 until you call Migrate: migration %d adds it; run: %s",
		source, t.Snoozes, addedIn(RoleSnoozes), strings.Join(l.d.AddColumn(t, RoleSnoozes), "; "))
}

// addedIn returns the migration that adds the role's column.
func addedIn(r Role) int {
	for _, added := range AddedRoles {
		if added.Role == r {
			return added.Version
		}
	}
	return 1
}
