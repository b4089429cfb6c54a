package mysql

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/engine"
)

// DeleteUnlocked deletes the rows in :among that meet a condition and are not locked. DISTINCT makes
// the server materialize the subquery, and the hints keep it from scanning a small table, which
// would wait for the rows of running handlers.
func (dialect) DeleteUnlocked(l *engine.Layout, condition string) string {
	return fmt.Sprintf("DELETE t FROM (SELECT DISTINCT t.%s AS settle_id FROM %s WHERE %s AND %s%s) AS s STRAIGHT_JOIN %[2]s ON t.%[1]s = s.settle_id",
		l.Q(engine.RoleID), byID(l), l.Among("t"), condition, skipLocked)
}
