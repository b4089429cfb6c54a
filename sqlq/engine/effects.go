package engine

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file says what a session does to the rows of a table, for the checks that look
// at start whether the database lets it do that.

// Deletes reports whether settlements delete rows: acks if there is no ProcessedAt column, or dead
// letters that move to another table.
func (l *Layout) Deletes() bool {
	s := &l.Statements
	gone := !l.Has(RoleProcessedAt) && (len(s.Ack) == 0 || len(s.Drop) == 0)
	return gone || l.dead != nil && len(s.DeadLetter) == 0
}

// Writes returns the roles of the columns that claims and settlements update.
func (l *Layout) Writes() []Role {
	var all []Role
	for _, r := range []Role{RoleAttempt, RoleRetryAfter, RoleLockedUntil, RoleProcessedAt, RoleCause} {
		if l.Has(r) {
			all = append(all, r)
		}
	}
	if l.Use.Dead != "" && l.Has(RoleGroup) && len(l.Statements.DeadLetter) == 0 {
		all = append(all, RoleGroup)
		if l.Has(RoleExpiresAt) {
			all = append(all, RoleExpiresAt)
		}
	}
	if l.Has(RoleUnique) && (l.Has(RoleProcessedAt) || slices.Contains(all, RoleGroup)) {
		all = append(all, RoleUnique)
	}
	return all
}

// HoldsTx reports whether a transaction is open while a handler runs.
func (l *Layout) HoldsTx() bool { return l.Use.Transactional || l.Locked() }

// HoldsConn reports whether a connection is held while a handler runs.
func (l *Layout) HoldsConn() bool {
	_, advisory := l.Form.(sqlq.AdvisoryLock)
	return advisory || l.HoldsTx()
}

// deadLetter is what leaves a [State] for good.
const deadLetter = "a dead letter"

// State describes the column values that a claim or a settlement leaves in any row.
type State struct {
	// What names the operation, such as "a claim".
	What    string
	Group   string
	Attempt int64
	// Locked means that LockedUntil is in the future, not NULL.
	Locked bool
	// Processed means that ProcessedAt is the current time, not NULL.
	Processed bool
	// Cause means that a cause is stored.
	Cause bool
}

// maxProbed bounds how many attempts are tried, each in a question of its own.
const maxProbed = 50

// States returns the states that the queue's rows pass through.
func (l *Layout) States() []State {
	s := &l.Statements
	most := int64(max(l.Use.MaxAttempts, 2))
	var all []State
	if s.Claim == "" && !l.Locked() {
		for n := int64(2); n <= min(most+1, maxProbed); n++ {
			all = append(all, State{What: "a claim", Group: l.GroupValue, Attempt: n, Locked: l.lease() > 0})
		}
	}
	if len(s.Retry) == 0 {
		for n := int64(2); n <= min(most, maxProbed); n++ {
			all = append(all, State{What: "a retry", Group: l.GroupValue, Attempt: n, Cause: true})
		}
	}
	if l.Has(RoleProcessedAt) && len(s.Ack) == 0 {
		all = append(all, State{What: "an ack", Group: l.GroupValue, Attempt: 2, Processed: true})
	}
	if l.Use.Dead != "" && len(s.DeadLetter) == 0 {
		all = append(all, State{What: deadLetter, Group: l.Use.Dead, Attempt: most, Cause: true})
	}
	return all
}

// Collides returns a warning if a unique index could reject a second dead letter with the same
// values. dead means that the index belongs to the dead-letter table.
func (l *Layout) Collides(source, index string, columns []string, dead bool) []error {
	group := slices.Index(columns, l.Group)
	if slices.Contains(columns, l.ID) || l.Has(RoleUnique) && slices.Contains(columns, l.Unique) || !dead && (l.Use.Dead == "" || l.Group == "" || group < 0 || len(l.Statements.DeadLetter) > 0) {
		return nil
	}
	if dead {
		return []error{fmt.Errorf("%s: unique index %q of table %q (%s) rejects a second dead letter with the same values; drop the index or add column %q to it", source, index, l.dead.name, strings.Join(columns, ", "), l.ID)}
	}
	return []error{fmt.Errorf("%s: unique index %q (%s) rejects a second dead letter with the same values in group %q; add column %q to it, or use a dead-letter table (table:NAME)", source, index, strings.Join(columns, ", "), l.Use.Dead, l.ID)}
}

// Unfit returns the error for a Group column that cannot store the queue's group, or the
// dead-letter group if dead is true.
func (l *Layout) Unfit(source string, dead bool, why string, err error) error {
	setting, value := "GroupValue", l.GroupValue
	if dead {
		setting, value = "DeadLetter", l.Use.Dead
	}
	c := l.Column(RoleGroup)
	return &settle.ConfigError{
		Source: source, Setting: setting, Reason: fmt.Sprintf("column %q of type %s %s %q", c.Name, firstOf(c.Exact, c.Type), why, value),
		Fix: "add the value to the column's type, widen the column, or use another group", Err: err,
	}
}

// SameGroup returns the error for a Group column that treats the dead-letter group as equal to the
// queue's group.
func (l *Layout) SameGroup(source string) error {
	return &settle.ConfigError{
		Source: source, Setting: "DeadLetter", Reason: fmt.Sprintf("column %q treats %q as equal to %q, so dead letters would be redelivered", l.Group, l.Use.Dead, l.GroupValue),
		Fix: "use a group that differs in more than case or trailing spaces, or a collation that distinguishes them",
	}
}

// Violates returns the error for a constraint that no row in state s can satisfy.
func (l *Layout) Violates(source, constraint, definition string, s State) error {
	setting := "Name"
	if s.What == deadLetter {
		setting = "DeadLetter"
	}
	row := fmt.Sprintf("attempt %d", s.Attempt)
	if l.Has(RoleGroup) {
		row += fmt.Sprintf(" and group %q", s.Group)
	}
	return &settle.ConfigError{
		Source: source, Setting: setting, Reason: fmt.Sprintf("%s, %s, rejects the row written by %s, with %s", constraint, definition, s.What, row),
		Fix: "relax the constraint; the Attempt column holds the number of the next delivery and reaches MaxAttempts + 1",
	}
}

// Violated returns the warning for a constraint that n waiting rows would violate in state s.
func (l *Layout) Violated(source, constraint, definition string, n int, s State) error {
	return fmt.Errorf("%s: %s, %s, would reject %d waiting rows when written by %s; they will be skipped until you fix the rows or the constraint", source, constraint, definition, n, s.What)
}

// Referred returns the warning for foreign keys that block the deletion of queue rows.
func (l *Layout) Referred(source string, who []string) error {
	return fmt.Errorf("%s: acks of rows referenced by another table will be rejected (%s); set a ProcessedAt column to keep the rows, or declare the foreign key ON DELETE CASCADE or SET NULL", source, strings.Join(who, "; "))
}

// Triggered returns the warning for a trigger that may reject or suppress a change.
func (l *Layout) Triggered(source, trigger, may string) error {
	way := "make sure it allows every change by this queue"
	if l.Deletes() && !l.Has(RoleProcessedAt) {
		way += ", or set a ProcessedAt column so that acks do not delete rows"
	}
	return fmt.Errorf("%s: trigger %s %s: affected rows are not settled and are redelivered; %s", source, trigger, may, way)
}

// Swallows returns the warning for a trigger, rule or clause that may silently discard inserts.
func (l *Layout) Swallows(source, what string) error {
	return fmt.Errorf("%s: %s: publishing an affected message fails, unless the trigger or rule writes the row itself; make sure it allows this queue's inserts", source, what)
}

// Cut is a server setting that ends a handler's open transaction after some time.
type Cut struct {
	Setting string
	After   time.Duration
	// What describes the effect, such as "a handler that takes longer".
	What string
	Fix  string
}

// Cuts returns a warning for each setting that can end a handler's transaction before its timeout.
// A zero timeout means none.
func Cuts(all []Cut, source string, timeout time.Duration) (weak []error) {
	for _, c := range all {
		if timeout == 0 || timeout >= c.After {
			weak = append(weak, fmt.Errorf("%s: %s is %v, and %s: its message is redelivered and may be dead-lettered although no handler failed; %s, or set Options.Timeout below it",
				source, c.Setting, c.After, c.What, c.Fix))
		}
	}
	return weak
}
