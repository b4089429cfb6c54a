package postgres

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/engine"
)

var _ engine.Excluder = dialect{}

// ScanWindow implements engine.Excluder.
func (dialect) ScanWindow(l *engine.Layout, w engine.Window, columns string) string {
	id := "t." + l.Q(engine.RoleID)
	floorID := l.In(engine.RoleID, ":floor_id")
	start := ""
	by := order(l, "t")
	switch {
	case w.From && w.Timed(l):
		start = fmt.Sprintf("(t.%s, %s) >= (%s, %s)", l.Q(engine.RoleRetryAfter), id, floorTime(l, cast(":floor", "bigint")), floorID)
	case w.From:
		start = id + " >= " + floorID
	}
	if w.NullPriority {
		by = orderLevel(l)
	}
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s LIMIT %s", columns, l.Ref(), where(w.Where(l), start), by, limitOf(":limit"))
}

// ClaimListed implements engine.Excluder.
func (d dialect) ClaimListed(l *engine.Layout) string {
	id := "t." + l.Q(engine.RoleID)
	listed := where(d.Among(l, id), unindexed(l.Mine("t"), due(l, "t"), unleased(l, "t")))
	return leaseRows(l, query{text: fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s%s", id, l.Ref(), listed, claimLock)})
}
