// Package engine implements queues on SQL tables. Applications do not need it: they use
// [github.com/settlemq/settle/sqlq] and one of the packages postgres, mysql and sqlite.
//
// The engine is for authors of another database package, and for packages such as outbox that keep
// their own tables next to a queue. A database package supplies:
//
//   - a [Dialect], which writes the SQL, or a [Server] if the database supports concurrent writers;
//   - a [DB], which runs statements on a driver. [SQL] implements it for database/sql.
//
// It puts both into a [Database] and creates queues from that:
//
//	db := &engine.Database{Dialect: dialect, DB: pool, Durable: pool}
//	jobs := engine.NewQueue(db, sqlq.Standard("jobs", "emails"))
//
// [Database] lists the remaining fields. CONTRIBUTING.md describes the steps for a new database.
package engine

import (
	"github.com/settlemq/settle"
)

// tablePrefix marks a dead letter that is a table whatever the queue has.
const tablePrefix = "table:"

// refuse makes the ConfigError of the thing with the given name.
func refuse(source, setting, reason, fix string) *settle.ConfigError {
	return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix}
}

func firstOf(all ...string) string {
	for _, s := range all {
		if s != "" {
			return s
		}
	}
	return ""
}
