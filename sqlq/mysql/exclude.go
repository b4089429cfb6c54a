package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ScanWindow implements schema.Dialect.
func (dialect) ScanWindow(l *schema.Layout, w schema.Window, columns string) string {
	start := ""
	by := claimOrder(l, "t")
	switch {
	case w.From && w.Timed(l):
		start = floorCondition(l, "t")
	case w.From:
		start = "t." + l.Q(schema.RoleID) + " >= :floor_id"
	}
	if w.NullPriority { // with the priority in the order, MariaDB sorts all rows
		by = listOf(l, "t.%s", schema.RoleRetryAfter, schema.RoleID)
	}
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY %s LIMIT :limit", columns, byClaimIndex(l), where(w.Where(l), start), by)
}

// ClaimListed implements schema.Dialect.
func (d dialect) ClaimListed(l *schema.Layout) string {
	listed := where(d.Among(l, "t."+l.Q(schema.RoleID)), l.Mine("t"), due(l, "t"), unleased(l, "t"))
	return fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", strings.Join(claimedFields(l), ", "), byID(l), listed, skipLocked)
}
