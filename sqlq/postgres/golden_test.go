package postgres

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// goldens returns the tables whose SQL is pinned in golden files.
func goldens() []sqltest.Golden {
	standard := sqlq.Standard("jobs", "main")
	full := standard
	full.Schema = "settle_golden"
	full.Priority = "priority"
	full.ProcessedAt = "processed_at"
	line := standard
	line.FIFO = true
	line.Key = ""
	lines := standard
	lines.FIFO = true
	lines.ProcessedAt = "processed_at"
	bare := sqlq.Table{Name: "jobs", ID: "id", Payload: "payload", LockedUntil: "locked_until"}
	own := sqlq.Table{
		Name: `own "jobs"`, ID: "uuid", Payload: "body", RetryAfter: "due", LockedUntil: "lock", Attempt: "try", Priority: "level", Group: "kind", GroupValue: "it's",
	}
	const ddl = `CREATE TABLE "own ""jobs""" (uuid uuid PRIMARY KEY, kind varchar(9), body jsonb, due timestamp(3), lock timestamptz(0), try smallint, level bigint)`
	return []sqltest.Golden{
		{Name: "lease", Table: sqltest.MinimalTable(standard, sqlq.Lease{}), Dead: "main.dead"},
		{Name: "lease-full", Table: sqltest.MinimalTable(full, sqlq.Lease{}), Dead: "table:jobs_dead"},
		{Name: "lease-bare", Table: sqltest.MinimalTable(bare, sqlq.Lease{})},
		{Name: "lease-line", Table: sqltest.MinimalTable(line, sqlq.Lease{}), Dead: "main.dead"},
		{Name: "lease-lines", Table: sqltest.MinimalTable(lines, sqlq.Lease{}), Dead: "main.dead"},
		{Name: "lease-own", Table: sqltest.MinimalTable(own, sqlq.Lease{}), DDL: ddl, Dead: "old"},
		{Name: "row-lock", Table: sqltest.MinimalTable(standard, sqlq.RowLock{}), Dead: "main.dead"},
		{Name: "row-lock-full", Table: sqltest.MinimalTable(full, sqlq.RowLock{}), Dead: "table:jobs_dead"},
		{Name: "row-lock-bare", Table: sqltest.MinimalTable(bare, sqlq.RowLock{})},
		{Name: "row-lock-own", Table: sqltest.MinimalTable(own, sqlq.RowLock{}), DDL: ddl, Dead: "old"},
		{Name: "advisory", Table: sqltest.MinimalTable(standard, sqlq.AdvisoryLock{}), Dead: "main.dead"},
		{Name: "advisory-full", Table: sqltest.MinimalTable(full, sqlq.AdvisoryLock{}), Dead: "table:jobs_dead"},
		{Name: "advisory-bare", Table: sqltest.MinimalTable(bare, sqlq.AdvisoryLock{})},
		{Name: "advisory-own", Table: sqltest.MinimalTable(own, sqlq.AdvisoryLock{}), DDL: ddl, Dead: "old"},
		{Name: "standard", Table: standard, Dead: "main.dead"},
		{Name: "jobs", Table: sqlq.Jobs("jobs", "main"), Dead: "main.dead"},
		{Name: "standard-row-lock", Table: sqltest.In(standard, sqlq.RowLock{}), Dead: "main.dead"},
		{Name: "standard-advisory", Table: sqltest.In(standard, sqlq.AdvisoryLock{}), Dead: "main.dead"},
	}
}

// TestSQL compares every generated statement with its golden file.
func TestSQL(t *testing.T) {
	for _, g := range goldens() {
		t.Run(g.Name, func(t *testing.T) {
			db := fresh(t, Options{})
			if g.Table.Schema != "" {
				sqltest.Exec(t, &db.db, "CREATE SCHEMA "+g.Table.Schema)
				t.Cleanup(func() {
					sqltest.Exec(t, &db.db, "SET client_min_messages = error; DROP SCHEMA "+g.Table.Schema+" CASCADE")
				})
			}
			g.Compare(t, &db.db)
		})
	}
}
