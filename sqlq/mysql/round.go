package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the SQL of a round. A query for each group cannot pick as claims do: the server makes ranges of constants alone, and would walk
// over all delayed rows. What it can do is go to the first row that has some values.

// groups is the list :groups as the table s.
const groups = "JSON_TABLE(:groups, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s"

// A group with priorities is read if it has up to maxWalk rows. In one with more each priority from its lowest to its highest is tried, if those are
// up to maxSpan apart. Any other is named, and so looks by itself.
const (
	maxWalk = 100
	maxSpan = 100
)

// Stirring implements engine.Dialect.
func (dialect) Stirring(l *engine.Layout) string {
	group := groupAs(l.Column(engine.RoleGroup))
	if group == "" {
		return ""
	}
	l = l.InRound(group)
	has := func(condition, limit string) string {
		return fmt.Sprintf("(SELECT 1 FROM %s WHERE %s LIMIT %s) IS NOT NULL", from(l), where(inGroup(l), condition), limit)
	}
	table, deep, stirs := groups, has("", fmt.Sprint(maxWalk, ", 1")), has(due(l, "t"), "1")
	switch {
	case !l.Has(engine.RoleRetryAfter): // every row is due
	case !l.Has(engine.RolePriority):
		stirs = ofFirst(l, due(l, "t"), "")
	case l.Index.Claim == "": // each priority would cost a look at all rows
		stirs = fmt.Sprintf("CASE WHEN %s THEN TRUE ELSE %s END", deep, stirs)
	default:
		table = spans(l)
		stirs = fmt.Sprintf("CASE WHEN NOT (%s) THEN %s WHEN %s <= %d THEN %s ELSE TRUE END", deep, stirs, span, maxSpan, dueInSpan(l))
	}
	return "SELECT s.settle_n - 1 FROM " + table + " WHERE " + stirs
}

// groupAs is the group of s in the type of a column, so that the column's index serves. Empty: there is no such cast.
func groupAs(c engine.Column) string {
	group := engine.PerRow("group")
	switch {
	case c.Kind == engine.KindText, len(c.Labels) > 0:
		return collated(c, group)
	case c.Kind == engine.KindInteger && isUnsigned(c):
		return "CAST(" + group + " AS UNSIGNED)"
	case c.Kind == engine.KindInteger:
		return "CAST(" + group + " AS SIGNED)"
	case c.Kind == engine.KindBytes:
		return "CAST(" + group + " AS BINARY)"
	case c.Kind == engine.KindUUID:
		return "CAST(" + group + " AS UUID)"
	case strings.HasPrefix(c.Type, "decimal"):
		as, _, _ := strings.Cut(c.Exact, " ") // a cast takes no UNSIGNED
		return "CAST(" + group + " AS " + as + ")"
	}
	return ""
}

// inGroup is the condition that t is in the group of s. MariaDB (10.11) reuses a subquery's answer if the outer columns that it names are equal,
// which "a" and "A" are. So it names the group's number too.
func inGroup(l *engine.Layout) string { return where(l.Mine("t"), "s.settle_n > 0") }

// ofFirst is an expression of the group's first row that meets a condition, in the order of claims.
func ofFirst(l *engine.Layout, expr, condition string) string {
	forward, _ := byGroup(l)
	return fmt.Sprintf("(SELECT %s FROM %s WHERE %s ORDER BY %s, %s LIMIT 1)", expr, from(l), where(inGroup(l), condition), forward, order(l, "t"))
}

// byGroup is how an order begins that reads the index of claims forward, or backward. With any other MySQL (9.7) sorts all rows of the group.
func byGroup(l *engine.Layout) (forward, backward string) {
	group := "t." + l.Q(engine.RoleGroup)
	if l.Index.GroupsDescend {
		return group + " DESC", group
	}
	return group, group + " DESC"
}

// spans is groups with the highest and the lowest priority of each; NULL is the lowest of all. The LIMIT has the server look them up once, and not at each use.
func spans(l *engine.Layout) string {
	p := "t." + l.Q(engine.RolePriority)
	_, backward := byGroup(l)
	lowest := fmt.Sprintf("(SELECT %s FROM %s WHERE %s ORDER BY %s, %s LIMIT 1)", p, from(l), inGroup(l), backward, p)
	return fmt.Sprintf("(SELECT s.*, %s AS settle_high, %s AS settle_low FROM %s LIMIT 2147483647) AS s", ofFirst(l, p, ""), lowest, groups)
}

// span is how far apart they are. A difference of integers could overflow.
const span = "CAST(s.settle_high AS DECIMAL(21)) - s.settle_low"

// dueInSpan is the condition that the first row of some priority is due, for a row of spans. It counts without recursion, which MariaDB ends
// without an error at max_recursive_iterations.
func dueInSpan(l *engine.Layout) string {
	const level = "s.settle_low + CAST(k.n - 1 AS SIGNED)" // for a decimal MariaDB sorts all rows of the priority
	return fmt.Sprintf("(SELECT 1 FROM JSON_TABLE(CONCAT('[0', REPEAT(',0', LEAST(%s, %d)), ']'), '$[*]' COLUMNS (n FOR ORDINALITY)) AS k WHERE %s LIMIT 1) IS NOT NULL",
		span, maxSpan, ofFirst(l, due(l, "t"), "t."+l.Q(engine.RolePriority)+" = "+level))
}
