package postgres

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ScanWindow implements schema.Dialect.
func (dialect) ScanWindow(l *schema.Layout, w schema.Window, columns string) string {
	id := "t." + l.Q(schema.RoleID)
	floorID := l.In(schema.RoleID, ":floor_id")
	start := ""
	by := order(l, "t")
	switch {
	case w.From && w.Timed(l):
		start = fmt.Sprintf("(t.%s, %s) >= (%s, %s)", l.Q(schema.RoleRetryAfter), id, floorTime(l, cast(":floor", "bigint")), floorID)
	case w.From:
		start = id + " >= " + floorID
	}
	if w.NullPriority {
		by = orderLevel(l)
	}
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %s", columns, l.Ref(), where(w.Where(l), start), by, limitOf(":limit"))
}

// ClaimListed implements schema.Dialect.
func (d dialect) ClaimListed(l *schema.Layout) string {
	id := "t." + l.Q(schema.RoleID)
	listed := where(d.Among(l, id), unindexed(l.Mine("t"), due(l, "t"), unleased(l, "t")))
	return leaseRows(l, query{text: fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s%s", id, l.Ref(), listed, claimLock)})
}
