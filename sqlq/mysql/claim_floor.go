package mysql

import (
	"fmt"
	"math"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file starts claims at the consumer's cursor. They then skip the index entries of finished jobs,
// which InnoDB keeps until it purges them, and for as long as an older snapshot is open.

// supportsFloor reports whether claims can start at a floor. They cannot if Go and the server order
// the table's ids differently.
func supportsFloor(l *schema.Layout) bool {
	if l.Index.Claim == "" {
		return false
	}
	c := l.Column(schema.RoleID)
	switch c.Kind {
	case schema.KindInteger, schema.KindBytes:
		return true
	case schema.KindText:
		return strings.HasSuffix(c.Collation, "_bin")
	}
	return false
}

// aboveFloor returns the condition that a row is not before :floor and :floor_id in claim order. It
// is true if they are NULL. The condition yields two index ranges, so the server scans neither
// earlier rows nor all the rows that share the floor's time. With priorities, each has its own floor
// in :floors. The comment that only MariaDB runs makes it ignore all floors but that of :priority. There, each
// further range could walk the same dead entries again; see stopAtRangeEnd.
func aboveFloor(l *schema.Layout, alias string) string {
	switch {
	case !supportsFloor(l):
		return ""
	case l.Has(schema.RolePriority):
		return fmt.Sprintf("(:floor_id IS NULL OR :floors OR %s.%s <> :priority AND /*M! NOT */ FALSE)", alias, l.Q(schema.RolePriority))
	}
	return floorCondition(l, alias)
}

// floorCondition is the condition of aboveFloor within one priority.
func floorCondition(l *schema.Layout, alias string) string {
	id := fromFloorID(l, alias)
	if !l.Has(schema.RoleRetryAfter) {
		return "(:floor_id IS NULL OR " + id + ")"
	}
	at := alias + "." + l.Q(schema.RoleRetryAfter)
	beyond := fromTimedFloor(l, alias)
	if l.Column(schema.RoleRetryAfter).NotNull {
		// nullTime also stands for the invalid time 0000-00-00.
		return fmt.Sprintf("(:floor IS NULL OR :floor = %s OR %s)", nullTime, beyond)
	}
	return fmt.Sprintf("(:floor IS NULL OR :floor = %s AND (%s IS NOT NULL OR %s IS NULL AND %s) OR :floor > %s AND (%s))", nullTime, at, at, id, nullTime, beyond)
}

func fromFloorID(l *schema.Layout, alias string) string {
	return fmt.Sprintf("%s.%s >= %s", alias, l.Q(schema.RoleID), l.In(schema.RoleID, ":floor_id"))
}

// fromTimedFloor is floorCondition for a :floor that is a valid time.
func fromTimedFloor(l *schema.Layout, alias string) string {
	at := alias + "." + l.Q(schema.RoleRetryAfter)
	floor := fmt.Sprintf("TIMESTAMPADD(MICROSECOND, :floor, %s)", epoch)
	if isTimestamp(l.Column(schema.RoleRetryAfter)) {
		floor = "FROM_UNIXTIME(:floor * 0.000001)"
	}
	return fmt.Sprintf("%s > %s OR %s = %s AND %s", at, floor, at, floor, fromFloorID(l, alias))
}

// InnoDB notices the end of an index range only at the next live entry. An empty range therefore walks
// all dead entries that follow it, such as those before the floor of the next lower priority.

// stopAtRangeEnd returns a hint that limits that walk to a page or two. MySQL checks for the end of the
// range after each page, unless it pushes conditions down to the index. MariaDB has no such check.
func stopAtRangeEnd(l *schema.Layout) string {
	if !supportsFloor(l) {
		return ""
	}
	return "/*+ NO_ICP(t) */ "
}

// skipEmptyPriorities returns a condition that all the given rows meet, and that removes the empty ranges
// above :priority. Its subquery reads the index backward, away from the dead entries of that priority.
// MariaDB runs it before it chooses the ranges.
func skipEmptyPriorities(l *schema.Layout, rows string) string {
	if !supportsFloor(l) || !l.Has(schema.RolePriority) {
		return ""
	}
	p := "t." + l.Q(schema.RolePriority)
	next := fmt.Sprintf("SELECT %s%s FROM %s WHERE %s AND %[2]s > :priority ORDER BY %[2]s LIMIT 1", stopAtRangeEnd(l), p, byClaimIndex(l), rows)
	return fmt.Sprintf("(:floor_id IS NULL OR %s <= :priority OR %[1]s >= (%s)%s)", p, next, orNullPriority(l))
}

// orNullPriority returns the further alternative that the priority of t is NULL, or "" if it cannot be.
func orNullPriority(l *schema.Layout) string {
	if l.Column(schema.RolePriority).NotNull {
		return ""
	}
	return " OR t." + l.Q(schema.RolePriority) + " IS NULL"
}

// floors is the argument :floors. It stands for the condition that a row t is not before the floor of its
// priority, if that has one. The server builds ranges only from constants, so each floor has its own term.
type floors struct {
	l         *schema.Layout
	positions []schema.Args
}

// Floors implements schema.FloorsEncoder.
func (dialect) Floors(l *schema.Layout, positions []schema.Args) any { return floors{l, positions} }

func (f floors) writeTo(b *builder) error {
	priority := "t." + f.l.Q(schema.RolePriority)
	var listed list
	for _, position := range f.positions {
		if err := writeNamed(b, priority+" = :priority AND "+f.condition(position)+" OR ", position); err != nil {
			return err
		}
		listed = append(listed, position["priority"])
	}
	return writeNamed(b, priority+" NOT IN :listed"+orNullPriority(f.l), schema.Args{"listed": listed})
}

// condition returns the floorCondition of a position. The server plans every term for each claim, so a usual
// position omits the cases that cannot apply.
func (f floors) condition(position schema.Args) string {
	if !f.l.Has(schema.RoleRetryAfter) || position["floor"] == int64(math.MinInt64) {
		return floorCondition(f.l, "t")
	}
	return "(" + fromTimedFloor(f.l, "t") + ")"
}

// writeNamed writes an expression that has named parameters.
func writeNamed(b *builder, expression string, args schema.Args) error {
	text, values, err := schema.Bind(dialect{}, expression, args)
	if err != nil {
		return err
	}
	return b.interleave(templateOf(text).pieces, values)
}
