package postgres

import (
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Retention returns a service that deletes old processed rows and dead letters. Register it with
// [settle.Runtime.Add]. See [engine.Queue.Retention].
func (q Queue) Retention(r sqlq.Retention) settle.Service {
	return q.Queue.Retention(r)
}

// DeleteUnlocked deletes the rows in :among that meet a condition and are not locked.
func (d dialect) DeleteUnlocked(l *engine.Layout, condition string) string {
	return fmt.Sprintf("DELETE FROM %s WHERE %s = ANY(ARRAY(%s))", l.Ref(), l.Q(engine.RoleID), d.SelectUnlocked(l, condition))
}

// SelectUnlocked locks the rows that DeleteUnlocked deletes, and selects their ids.
func (dialect) SelectUnlocked(l *engine.Layout, condition string) string {
	return fmt.Sprintf("SELECT t.%s FROM %s AS t WHERE %s AND %s FOR UPDATE SKIP LOCKED", l.Q(engine.RoleID), l.Ref(), l.Among("t"), condition)
}
