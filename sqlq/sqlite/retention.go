package sqlite

import (
	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// Retention returns a service that deletes old processed rows and dead letters. Register it with
// [settle.Runtime.Add]. See [engine.Queue.Retention].
func (q Queue) Retention(r sqlq.Retention) settle.Service {
	return q.Queue.Retention(r)
}
