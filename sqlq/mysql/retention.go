package mysql

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// DeleteUnlocked deletes the rows in :among that meet a condition and are not locked. DISTINCT makes
// the server materialize the subquery, and the hints keep it from scanning a small table, which
// would wait for the rows of running handlers.
func (dialect) DeleteUnlocked(l *schema.Layout, condition string) string {
	id := l.Q(schema.RoleID)
	unlocked := fmt.Sprintf("SELECT DISTINCT t.%s AS settle_id FROM %s WHERE %s AND %s%s", id, byID(l), l.Among("t"), condition, skipLocked)
	name, table := deleteTarget(l, "t")
	return fmt.Sprintf("DELETE %s FROM (%s) AS s STRAIGHT_JOIN %s ON %[1]s.%[4]s = s.settle_id", name, unlocked, table+idHint(l), id)
}
