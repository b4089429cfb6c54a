package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the query of a round, which polls many groups at once. A subquery per group cannot
// search as claims do: the server builds ranges only from constants, and would scan all delayed rows.
// It can, however, seek to the first row with given values.

// groupTable reads the list :groups as the table s.
const groupTable = "JSON_TABLE(:groups, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s"

// In a group with priorities, each priority from the lowest to the highest is probed if they are at most
// narrowSpan apart. Otherwise the group is scanned if it has at most maxWalk rows, and probed if its
// priorities are at most maxSpan apart. Any other group is reported as due, so that its consumer polls
// by itself.
const (
	narrowSpan = 4
	maxWalk    = 100
	maxSpan    = 100
)

// Stirring implements schema.Dialect.
func (dialect) Stirring(l *schema.Layout) string {
	group := groupAs(l.Column(schema.RoleGroup))
	if group == "" {
		return ""
	}
	l = l.InRound(group)
	has := func(condition, limit string) string {
		return fmt.Sprintf("(SELECT 1 FROM %s WHERE %s LIMIT %s) IS NOT NULL", byClaimIndex(l), where(inGroup(l), condition), limit)
	}
	table := groupTable
	deep := has("", fmt.Sprint(maxWalk, ", 1"))
	hasDue := has(due(l, "t"), "1")
	switch {
	case !l.Has(schema.RoleRetryAfter): // every row is due
	case !l.Has(schema.RolePriority):
		hasDue = firstInGroup(l, due(l, "t"), "")
	case l.Index.Claim == "": // each probe would scan all rows
		hasDue = fmt.Sprintf("CASE WHEN %s THEN TRUE ELSE %s END", deep, hasDue)
	default:
		table = prioritySpans(l)
		scan := fmt.Sprintf("IF(%s <= %d, FALSE, NOT (%s))", spanWidth, narrowSpan, deep)
		empty := ""
		if l.Column(schema.RolePriority).NotNull {
			empty = "WHEN s.settle_high IS NULL THEN FALSE "
		}
		hasDue = fmt.Sprintf("CASE %sWHEN %s THEN %s WHEN %s <= %d THEN %s ELSE TRUE END", empty, scan, hasDue, spanWidth, maxSpan, dueInSpan(l))
	}
	return "SELECT s.settle_n - 1 FROM " + table + " WHERE " + hasDue
}

// groupAs casts the group of s to the type of a column, so that the column's index is used. It
// returns "" if there is no such cast.
func groupAs(c schema.Column) string {
	group := schema.PerRow("group")
	switch {
	case c.Kind == schema.KindText, len(c.Labels) > 0:
		return collated(c, group)
	case c.Kind == schema.KindInteger && isUnsigned(c):
		return "CAST(" + group + " AS UNSIGNED)"
	case c.Kind == schema.KindInteger:
		return "CAST(" + group + " AS SIGNED)"
	case c.Kind == schema.KindBytes:
		return "CAST(" + group + " AS BINARY)"
	case c.Kind == schema.KindUUID:
		return "CAST(" + group + " AS UUID)"
	case strings.HasPrefix(c.Type, "decimal"):
		as, _, _ := strings.Cut(c.Exact, " ") // a cast takes no UNSIGNED
		return "CAST(" + group + " AS " + as + ")"
	}
	return ""
}

// inGroup returns the condition that t is in the group of s. MariaDB (10.11) reuses a subquery's
// result if the outer columns that it refers to are equal, as "a" and "A" are. So the condition also
// refers to the group's position.
func inGroup(l *schema.Layout) string { return where(l.Mine("t"), "s.settle_n > 0") }

// firstInGroup selects expr from the group's first row in claim order that meets a condition.
func firstInGroup(l *schema.Layout, expr, condition string) string {
	forward, _ := byGroup(l)
	return fmt.Sprintf("(SELECT %s FROM %s WHERE %s ORDER BY %s, %s LIMIT 1)", expr, byClaimIndex(l), where(inGroup(l), condition), forward, claimOrder(l, "t"))
}

// byGroup returns the first ORDER BY term for reading the claim index forward and backward. With any
// other term, MySQL (9.7) sorts all rows of the group.
func byGroup(l *schema.Layout) (forward, backward string) {
	group := "t." + l.Q(schema.RoleGroup)
	if l.Index.GroupsDescend {
		return group + " DESC", group
	}
	return group, group + " DESC"
}

// prioritySpans returns groupTable with the highest and lowest priority of each group. NULL is the
// lowest. The LIMIT makes the server look them up once instead of at each use.
func prioritySpans(l *schema.Layout) string {
	p := "t." + l.Q(schema.RolePriority)
	_, backward := byGroup(l)
	lowest := fmt.Sprintf("(SELECT %s FROM %s WHERE %s ORDER BY %s, %s LIMIT 1)", p, byClaimIndex(l), inGroup(l), backward, p)
	return fmt.Sprintf("(SELECT s.*, %s AS settle_high, %s AS settle_low FROM %s LIMIT 2147483647) AS s", firstInGroup(l, p, ""), lowest, groupTable)
}

// spanWidth is the distance between those priorities. An integer subtraction could overflow.
const spanWidth = "CAST(s.settle_high AS DECIMAL(21)) - s.settle_low"

// dueInSpan returns the condition that the first row of some priority is due, for a row of
// prioritySpans. It avoids recursion, which MariaDB silently stops at max_recursive_iterations.
func dueInSpan(l *schema.Layout) string {
	const level = "s.settle_low + CAST(k.n - 1 AS SIGNED)" // with a decimal, MariaDB sorts the priority's rows
	return fmt.Sprintf("(SELECT 1 FROM JSON_TABLE(CONCAT('[0', REPEAT(',0', LEAST(%s, %d)), ']'), '$[*]' COLUMNS (n FOR ORDINALITY)) AS k WHERE %s LIMIT 1) IS NOT NULL",
		spanWidth, maxSpan, firstInGroup(l, due(l, "t"), "t."+l.Q(schema.RolePriority)+" = "+level))
}
