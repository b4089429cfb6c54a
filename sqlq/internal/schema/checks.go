package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file describes how a consumer changes rows, and checks at start that the table's constraints
// and policies allow those changes.

// Deletes reports whether settlements delete rows: acks if there is no ProcessedAt column, or dead
// letters that move to another table.
func (l *Layout) Deletes() bool {
	s := &l.Statements
	gone := !l.Has(RoleProcessedAt) && (len(s.Ack) == 0 || len(s.Drop) == 0)
	return gone || l.dead != nil && len(s.DeadLetter) == 0
}

// Writes returns the roles of the columns that claims and settlements update. It omits Snoozes,
// so that a consumer that never snoozes needs no privilege to update that column.
func (l *Layout) Writes() []Role {
	var all []Role
	for _, r := range []Role{RoleAttempt, RoleRetryAfter, RoleLockedUntil, RoleProcessedAt, RoleCause, RoleFinalState, RoleHistory, RoleResult, RoleProgress} {
		if l.Has(r) {
			all = append(all, r)
		}
	}
	if l.Use.Dead != "" && l.Has(RoleGroup) && len(l.Statements.DeadLetter) == 0 {
		all = append(all, RoleGroup)
	}
	if l.Has(RoleExpiresAt) && (slices.Contains(all, RoleGroup) || l.mayShift(RoleRetryAfter) && l.mayShift(RoleExpiresAt)) {
		all = append(all, RoleExpiresAt)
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

// deadLetter names the [State] of a row that was dead-lettered.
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

// maxProbed bounds the attempt values that are checked. Each needs its own query.
const maxProbed = 50

// States returns the states that the queue's rows pass through.
func (l *Layout) States() []State {
	s := &l.Statements
	most := int64(max(l.Use.MaxAttempts, 2))
	var all []State
	if s.Claim == "" && !l.Locked() {
		for n := int64(2); n <= min(most+1, maxProbed); n++ {
			all = append(all, State{What: "a claim", Group: l.GroupValue, Attempt: n, Locked: LeaseOf(&l.Table) > 0})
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
	setting := "GroupValue"
	value := l.GroupValue
	if dead {
		setting = "DeadLetter"
		value = l.Use.Dead
	}
	c := l.Column(RoleGroup)
	return &settle.ConfigError{
		Source: source, Setting: setting, Reason: fmt.Sprintf("column %q of type %s %s %q", c.Name, FirstOf(c.Exact, c.Type), why, value),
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
	return fmt.Errorf("%s: %s: publishing an affected message fails, unless it writes a row itself; make sure it allows this queue's inserts, or set Table.Reroutes if it stores every row", source, what)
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

// The database evaluates the table's conditions over literal values. Inserting a test row and
// rolling it back would run triggers and wait for locks.

// Check is a CHECK constraint of a table.
type Check struct {
	Name string
	// Condition is the constraint's expression in the database's SQL.
	Condition string
	// Columns are the columns that the expression uses.
	Columns []string
}

// maxLooked bounds the number of existing rows that conditions are evaluated on.
const maxLooked = 100

// Meets rejects a table with a constraint that no claimed or settled row can satisfy, and returns
// warnings for constraints that waiting rows would violate. If dead is true, the constraints are
// those of the dead-letter table. Waiting rows are sampled only if indexed is true. A constraint
// that cannot be evaluated outside its table is skipped.
func (l *Layout) Meets(ctx context.Context, db driver.Execer, source string, all []Check, dead, indexed bool) (weak []error, err error) {
	states := l.States()
	written := l.Writes()
	if dead {
		states = []State{l.deadLetterState()}
		written = []Role{RoleLockedUntil, RoleCause}
	}
	for _, c := range all {
		unknown := slices.ContainsFunc(c.Columns, func(name string) bool { return !l.known(name) })
		name := "a constraint"
		if c.Name != "" {
			name = fmt.Sprintf("constraint %q", c.Name)
		}
		if dead {
			name += fmt.Sprintf(" of table %q", l.dead.name)
		}
		if !unknown {
			s, refused, err := l.refused(ctx, db, c, states)
			switch {
			case err != nil:
				return nil, err
			case refused:
				return nil, l.Violates(source, name, "CHECK "+c.Condition, s)
			}
			continue
		}
		ours := slices.ContainsFunc(c.Columns, func(column string) bool { _, there := l.found[column]; return !there })
		touched := dead || slices.ContainsFunc(written, func(r Role) bool { return slices.Contains(c.Columns, l.ColumnName(r)) })
		if ours || !touched || !indexed {
			continue
		}
		for _, s := range firstOfEach(states) {
			n, err := l.waiting(ctx, db, c, s, written)
			if err != nil {
				return nil, err
			}
			if n > 0 {
				weak = append(weak, l.Violated(source, name, "CHECK "+c.Condition, n, s))
				break
			}
		}
	}
	return weak, nil
}

// deadLetterState describes a row in the dead-letter table.
func (l *Layout) deadLetterState() State {
	return State{What: deadLetter, Group: l.GroupValue, Attempt: int64(max(l.Use.MaxAttempts, 2)), Cause: true}
}

// known reports whether the column's value is known for every state that a consumer writes.
func (l *Layout) known(column string) bool {
	return slices.ContainsFunc(settled, func(r Role) bool { return l.ColumnName(r) == column && column != "" })
}

// settled are the roles of the columns whose values a [State] knows.
var settled = []Role{RoleGroup, RoleAttempt, RoleRetryAfter, RoleLockedUntil, RoleProcessedAt, RoleCause}

// Value returns the SQL expression for the role's column in state s.
func (l *Layout) Value(r Role, s State) string {
	c := l.Column(r)
	switch {
	case r == RoleGroup:
		return l.d.Literal(s.Group)
	case r == RoleAttempt:
		return fmt.Sprint(s.Attempt)
	case r == RoleRetryAfter, r == RoleProcessedAt && s.Processed:
		return l.d.Now(c)
	case r == RoleLockedUntil && s.Locked:
		return l.d.Later(c, fmt.Sprint((30 * time.Second).Microseconds()))
	case r == RoleCause && s.Cause:
		return l.d.Literal("x")
	case r == RoleCause && EmptyValue(c) != nil:
		return l.d.Literal("")
	}
	return "NULL"
}

// Refused evaluates condition for each state that a row passes through, or for a row of the
// dead-letter table if dead is true. It returns the first state that violates the condition.
func (l *Layout) Refused(ctx context.Context, db driver.Execer, condition string, dead bool) (s State, refused bool, err error) {
	states := l.States()
	if dead {
		states = []State{l.deadLetterState()}
	}
	return l.refused(ctx, db, Check{Condition: condition}, states)
}

// refused evaluates a condition for each state and returns the first state that violates it.
func (l *Layout) refused(ctx context.Context, db driver.Execer, c Check, states []State) (s State, refused bool, err error) {
	var roles []Role
	var names []string
	for _, r := range settled {
		if l.Has(r) && (c.Columns == nil || slices.Contains(c.Columns, l.ColumnName(r))) { // the user may lack the privilege to read other columns
			roles = append(roles, r)
			names = append(names, l.Q(r))
		}
	}
	if len(roles) == 0 || len(states) == 0 {
		return s, false, nil
	}
	// The columns of the table come first, so that the values get their types and collations.
	rows := []string{fmt.Sprintf("SELECT -1 AS settle_n, %s FROM %s WHERE 1 = 0", strings.Join(names, ", "), l.Ref())}
	for n, s := range states {
		values := make([]string, len(roles))
		for i, r := range roles {
			values[i] = l.Value(r, s)
		}
		rows = append(rows, fmt.Sprintf("SELECT %d, %s", n, strings.Join(values, ", ")))
	}
	n, err := l.compute(ctx, db, fmt.Sprintf("SELECT COALESCE(MIN(settle_n), -1) FROM (%s) AS t WHERE NOT (%s)", strings.Join(rows, " UNION ALL "), c.Condition))
	if err != nil || n < 0 {
		return s, false, err
	}
	return states[n], true, nil
}

// waiting counts, among the first waiting rows, those that would violate a condition in the given
// state.
func (l *Layout) waiting(ctx context.Context, db driver.Execer, c Check, s State, written []Role) (int, error) {
	columns := make([]string, len(c.Columns))
	for i, name := range c.Columns {
		columns[i] = l.d.Quote(name)
		for _, r := range written {
			switch {
			case l.ColumnName(r) != name:
			case r == RoleAttempt:
				columns[i] = l.d.NextAttempt(l.Column(r), l.d.Quote(name)) + " AS " + l.d.Quote(name)
			case r != RoleRetryAfter:
				columns[i] = l.Value(r, s) + " AS " + l.d.Quote(name)
			}
		}
	}
	slices.Sort(columns)
	return l.compute(ctx, db, fmt.Sprintf("SELECT COUNT(*) FROM (%s) AS t WHERE NOT (%s)",
		l.d.First(fmt.Sprintf("SELECT %s FROM %s WHERE %s", strings.Join(slices.Compact(columns), ", "), l.Ref(), l.Mine("")), maxLooked), c.Condition))
}

// compute returns the numeric result of a query, or -1 if the database rejects the query.
func (l *Layout) compute(ctx context.Context, db driver.Execer, query string) (int, error) {
	text, args, err := CompileFor(l.d, l, query)
	if err != nil {
		return -1, err
	}
	n := -1
	rows, err := db.Query(ctx, text, args...)
	if err == nil {
		if rows.Next() {
			err = rows.Scan(&n)
		}
		err = errors.Join(err, rows.Err(), rows.Close())
	}
	if err == nil {
		return n, nil
	}
	if a, reason := l.d.Answer(err); a != Away || reason != "" { // the database answered
		return -1, nil
	}
	return -1, err
}

// firstOfEach returns the first state of each kind.
func firstOfEach(states []State) []State {
	var out []State
	for _, s := range states {
		if !slices.ContainsFunc(out, func(o State) bool { return o.What == s.What }) {
			out = append(out, s)
		}
	}
	return out
}

// Grouped rejects a queue group or dead-letter group that the Group column cannot store, or that
// its collation does not distinguish from the other.
func (l *Layout) Grouped(ctx context.Context, db driver.Execer, source string) error {
	if !l.Has(RoleGroup) {
		return nil
	}
	for _, dead := range []bool{false, true} {
		value := l.GroupValue
		if dead {
			value = l.Use.Dead
		}
		if value == "" {
			continue
		}
		if err := l.Misfit(RoleGroup, value); err != nil {
			return l.Unfit(source, dead, "cannot store", err)
		}
	}
	if !l.mayEquateGroups() {
		return nil
	}
	g := l.Q(RoleGroup)
	same, err := l.compute(ctx, db, fmt.Sprintf("SELECT COUNT(*) FROM (SELECT %s FROM %s WHERE 1 = 0 UNION ALL SELECT %s) AS t WHERE %s = %s",
		g, l.Ref(), l.d.Literal(l.Use.Dead), g, l.In(RoleGroup, ":group")))
	if same > 0 {
		return l.SameGroup(source)
	}
	return err
}

// mayEquateGroups reports whether the Group column may take the dead-letter group for the queue's own. No
// collation ignores the usual suffix.
func (l *Layout) mayEquateGroups() bool {
	c := l.Column(RoleGroup)
	isText := c.Kind == KindText || strings.EqualFold(c.Type, "text")
	return l.Use.Dead != "" && (!isText || l.Use.Dead != l.GroupValue+".dead")
}

// Named rejects a group that is missing from the table and column that the Group column references.
// It skips the check if the user may not read that table.
func (l *Layout) Named(ctx context.Context, db driver.Execer, source, table, column string) error {
	for i, value := range []string{l.GroupValue, l.Use.Dead} {
		if value == "" {
			continue
		}
		var n int
		_, err := driver.QueryOne(ctx, db, fmt.Sprintf("SELECT COUNT(*) FROM %s WHERE %s = %s", table, column, l.d.Literal(value)), nil, &n)
		switch {
		case err != nil:
			if _, reason := l.d.Answer(err); reason != "" {
				return nil
			}
			return err
		case n == 0:
			return &settle.ConfigError{
				Source: source, Setting: [...]string{"GroupValue", "DeadLetter"}[i], Fix: "insert the value there, or use another group",
				Reason: fmt.Sprintf("column %q references column %s of table %s, which does not contain %q", l.Group, column, table, value),
			}
		}
	}
	return nil
}

// SuppressorReason names the trigger, rule or policy that silently keeps statements from changing
// rows.
func SuppressorReason(l *Layout) string {
	return fmt.Sprintf("a trigger, rule or policy of table %q that suppresses changes", l.Name)
}
