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
func (dialect) DeleteUnlocked(l *engine.Layout, condition string) string {
	return fmt.Sprintf("DELETE FROM %s WHERE %s = ANY(ARRAY(SELECT t.%[2]s FROM %[1]s AS t WHERE %[3]s AND %[4]s FOR UPDATE SKIP LOCKED))",
		l.Ref(), l.Q(engine.RoleID), l.Among("t"), condition)
}
