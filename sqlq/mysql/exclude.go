package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

var _ engine.Excluder = dialect{}

// ScanWindow implements engine.Excluder.
func (dialect) ScanWindow(l *engine.Layout, w engine.Window, columns string) string {
	start := ""
	by := claimOrder(l, "t")
	switch {
	case w.From && w.Timed(l):
		start = floorCondition(l, "t")
	case w.From:
		start = "t." + l.Q(engine.RoleID) + " >= :floor_id"
	}
	if w.NullPriority { // with the priority in the order, MariaDB sorts all rows
		by = listOf(l, "t.%s", engine.RoleRetryAfter, engine.RoleID)
	}
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT :limit", columns, byClaimIndex(l), where(w.Where(l), start), by)
}

// ClaimListed implements engine.Excluder.
func (d dialect) ClaimListed(l *engine.Layout) string {
	listed := where(d.Among(l, "t."+l.Q(engine.RoleID)), l.Mine("t"), due(l, "t"), unleased(l, "t"))
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", strings.Join(claimedFields(l), ", "), byID(l), listed, skipLocked)
}
