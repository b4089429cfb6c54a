package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// This file finds out whether a table's conditions refuse rows as a session leaves them. The database itself computes them,
// over values that no table has: a probe that was inserted and undone would run triggers and wait for locks.

// Check is a CHECK constraint of a table.
type Check struct {
	Name string
	// Condition is the constraint's expression in the database's SQL.
	Condition string
	// Columns are the columns that the expression uses.
	Columns []string
}

// maxLooked bounds the rows that conditions are tried with.
const maxLooked = 100

// Meets rejects a table with a constraint that no claimed or settled row can satisfy, and returns
// warnings for constraints that waiting rows would violate. If dead is true, the constraints are
// those of the dead-letter table. Waiting rows are sampled only if indexed is true. A constraint
// that cannot be evaluated outside its table is skipped.
func (l *Layout) Meets(ctx context.Context, db Execer, source string, all []Check, dead, indexed bool) (weak []error, err error) {
	states, written := l.States(), l.Writes()
	if dead {
		states, written = []State{l.buried()}, []Role{RoleLockedUntil, RoleCause}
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
		touched := dead || slices.ContainsFunc(written, func(r Role) bool { return slices.Contains(c.Columns, l.Columns()[r]) })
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

// buried is a row as it is in the dead table.
func (l *Layout) buried() State {
	return State{What: deadLetter, Group: l.GroupValue, Attempt: int64(max(l.Use.MaxAttempts, 2)), Cause: true}
}

// known reports whether a column's values are known of all rows that a session leaves.
func (l *Layout) known(column string) bool {
	return slices.ContainsFunc(settled, func(r Role) bool { return l.Columns()[r] == column && column != "" })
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
	case r == RoleCause && c.none() != nil:
		return l.d.Literal("")
	}
	return "NULL"
}

// Refused evaluates condition for each state that a row passes through, or for a row of the
// dead-letter table if dead is true. It returns the first state that violates the condition.
func (l *Layout) Refused(ctx context.Context, db Execer, condition string, dead bool) (s State, refused bool, err error) {
	states := l.States()
	if dead {
		states = []State{l.buried()}
	}
	return l.refused(ctx, db, Check{Condition: condition}, states)
}

// refused has the database compute a condition of rows in all states, and returns the first that does not meet it.
func (l *Layout) refused(ctx context.Context, db Execer, c Check, states []State) (s State, refused bool, err error) {
	var roles []Role
	var names []string
	for _, r := range settled {
		if l.Has(r) && (c.Columns == nil || slices.Contains(c.Columns, l.Columns()[r])) { // the user may not read others
			roles, names = append(roles, r), append(names, l.Q(r))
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

// waiting counts, among the first rows that wait, those that do not meet a condition as a state leaves them.
func (l *Layout) waiting(ctx context.Context, db Execer, c Check, s State, written []Role) (int, error) {
	columns := make([]string, len(c.Columns))
	for i, name := range c.Columns {
		columns[i] = l.d.Quote(name)
		for _, r := range written {
			switch {
			case l.Columns()[r] != name:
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

// compute returns the number that a query comes to; -1 if the database does not take it.
func (l *Layout) compute(ctx context.Context, db Execer, query string) (int, error) {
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

// firstOfEach are the first states of each kind.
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
func (l *Layout) Grouped(ctx context.Context, db Execer, source string) error {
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
	if l.Use.Dead == "" {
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

// Named rejects a group that is missing from the table and column that the Group column references.
// It skips the check if the user may not read that table.
func (l *Layout) Named(ctx context.Context, db Execer, source, table, column string) error {
	for i, value := range []string{l.GroupValue, l.Use.Dead} {
		if value == "" {
			continue
		}
		var n int
		_, err := queryOne(ctx, db, fmt.Sprintf("SELECT COUNT(*) FROM %s WHERE %s = %s", table, column, l.d.Literal(value)), nil, &n)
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
