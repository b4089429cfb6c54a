package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

var _ engine.Excluder = dialect{}

// ScanWindow implements engine.Excluder.
func (dialect) ScanWindow(l *engine.Layout, w engine.Window, columns string) string {
	start, by := "", order(l, "t")
	switch {
	case w.From && w.Timed(l):
		start = fromFloor(l, "t")
	case w.From:
		start = "t." + l.Q(engine.RoleID) + " >= :floor_id"
	}
	if w.NullPriority { // with the priority in the order, MariaDB sorts all rows
		by = listOf(l, "t.%s", engine.RoleRetryAfter, engine.RoleID)
	}
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT :limit", columns, from(l), where(w.Where(l), start), by)
}

// ClaimListed implements engine.Excluder.
func (d dialect) ClaimListed(l *engine.Layout) string {
	listed := where(d.Among(l, "t."+l.Q(engine.RoleID)), l.Mine("t"), due(l, "t"), free(l, "t"))
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", strings.Join(marked(l), ", "), byID(l), listed, skip)
}
