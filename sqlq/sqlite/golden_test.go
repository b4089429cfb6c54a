package sqlite

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// plans returns the tables whose SQL and query plans are tested.
func plans() []sqltest.Golden {
	standard := sqlq.Standard("jobs", "main")
	grouped := sqltest.MinimalTable(standard, sqlq.Lease{})
	alone := sqltest.MinimalTable(sqlq.Standard("jobs", ""), sqlq.Lease{})
	full := grouped
	full.Priority = "priority"
	full.ProcessedAt = "processed_at"
	bare := sqlq.Table{Name: "jobs", ID: "id", Payload: "payload", LockedUntil: "locked_until"}
	line := grouped
	line.FIFO = true
	line.Key = ""
	lines := grouped
	lines.FIFO = true
	lines.ProcessedAt = "processed_at"
	advisory := grouped
	advisory.LockedUntil = ""
	advisory.Form = sqlq.AdvisoryLock{Key: "it's {msg_key}/{id}"}
	advisoryBare := sqlq.Table{Name: "jobs", ID: "id", Payload: "payload", Form: sqlq.AdvisoryLock{Key: "{id}"}}
	own := sqlq.Table{Name: "own jobs", ID: "uuid", Payload: "body", RetryAfter: "due", LockedUntil: "lock", Attempt: "try"}
	ownPriority := own
	ownPriority.Priority = "level"
	const ddl = `CREATE TABLE "own jobs" (uuid TEXT PRIMARY KEY NOT NULL, body, due INTEGER, lock INTEGER, try INTEGER, level INTEGER)`
	return []sqltest.Golden{
		{Name: "grouped", Table: grouped, Dead: "main.dead"},
		{Name: "alone", Table: alone, Dead: "jobs_dead"},
		{Name: "full", Table: full, Dead: "table:jobs_dead"},
		{Name: "bare", Table: bare},
		{Name: "line", Table: line, Dead: "main.dead"},
		{Name: "lines", Table: lines, Dead: "main.dead"},
		{Name: "advisory", Table: advisory, Dead: "main.dead"},
		{Name: "advisory-bare", Table: advisoryBare},
		{Name: "own", Table: own, DDL: ddl + `; CREATE INDEX own_claim ON "own jobs" (due, uuid)`},
		{Name: "own-priority", Table: ownPriority, DDL: ddl + `; CREATE INDEX own_claim ON "own jobs" (level DESC, due, uuid)`},
		{Name: "standard", Table: standard, Dead: "main.dead"},
		{Name: "jobs", Table: sqlq.Jobs("jobs", "main"), Dead: "main.dead"},
		{Name: "standard-advisory", Table: sqltest.In(standard, sqlq.AdvisoryLock{}), Dead: "main.dead"},
	}
}

// TestSQL compares every generated statement with its golden file.
func TestSQL(t *testing.T) {
	for _, p := range plans() {
		t.Run(p.Name, func(t *testing.T) { p.Compare(t, &openFile(t, Options{}).db) })
	}
}
