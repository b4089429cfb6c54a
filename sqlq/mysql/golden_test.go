package mysql

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// goldens returns the tables whose SQL is compared with golden files. Both servers get the same
// SQL.
func goldens() []sqltest.Golden {
	standard := sqlq.Standard("jobs", "main")
	full := standard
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
		Name: "own `jobs`", ID: "uuid", Payload: "body", RetryAfter: "due", LockedUntil: "lock", Attempt: "try", Priority: "level", Group: "kind", GroupValue: "it's", Cause: "why",
	}
	const ddl = "CREATE TABLE `own ``jobs``` (uuid varchar(36) CHARACTER SET latin1 PRIMARY KEY, kind varchar(9) COLLATE utf8mb4_bin, body json, due timestamp(3) NULL, `lock` datetime NULL, try tinyint unsigned, level bigint unsigned, why varchar(80))"
	var all []sqltest.Golden
	for name, f := range map[string]sqlq.Form{"lease": sqlq.Lease{}, "row-lock": sqlq.RowLock{}, "advisory": sqlq.AdvisoryLock{}} {
		all = append(
			all,
			sqltest.Golden{Name: name, Table: sqltest.MinimalTable(standard, f), Dead: "main.dead"},
			sqltest.Golden{Name: name + "-full", Table: sqltest.MinimalTable(full, f), Dead: "table:jobs_dead"},
			sqltest.Golden{Name: name + "-bare", Table: sqltest.MinimalTable(bare, f)},
			sqltest.Golden{Name: name + "-own", Table: sqltest.MinimalTable(own, f), DDL: ddl, Dead: "old"},
		)
	}
	return append(
		all,
		sqltest.Golden{Name: "lease-line", Table: sqltest.MinimalTable(line, sqlq.Lease{}), Dead: "main.dead"},
		sqltest.Golden{Name: "lease-lines", Table: sqltest.MinimalTable(lines, sqlq.Lease{}), Dead: "main.dead"},
		sqltest.Golden{Name: "standard", Table: standard, Dead: "main.dead"},
		sqltest.Golden{Name: "jobs", Table: sqlq.Jobs("jobs", "main"), Dead: "main.dead"},
		sqltest.Golden{Name: "standard-row-lock", Table: sqltest.In(standard, sqlq.RowLock{}), Dead: "main.dead"},
		sqltest.Golden{Name: "standard-advisory", Table: sqltest.In(standard, sqlq.AdvisoryLock{}), Dead: "main.dead"},
	)
}

// TestSQL compares every generated statement with its golden file.
func TestSQL(t *testing.T) {
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, g := range goldens() {
			t.Run(g.Name, func(t *testing.T) { g.Compare(t, &openFresh(t, s, Options{}).db) })
		}
	})
}
