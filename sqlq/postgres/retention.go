package postgres

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// DeleteUnlocked deletes the rows in :among that meet a condition and are not locked.
func (d dialect) DeleteUnlocked(l *schema.Layout, condition string) string {
	return fmt.Sprintf("DELETE FROM %s WHERE %s = ANY(ARRAY(%s))", l.Ref(), l.Q(schema.RoleID), d.SelectUnlocked(l, condition))
}

// SelectUnlocked locks the rows that DeleteUnlocked deletes, and selects their ids.
func (dialect) SelectUnlocked(l *schema.Layout, condition string) string {
	return fmt.Sprintf("SELECT t.%s FROM %s AS t WHERE %s AND %s FOR UPDATE SKIP LOCKED", l.Q(schema.RoleID), l.Ref(), l.Among("t"), condition)
}
