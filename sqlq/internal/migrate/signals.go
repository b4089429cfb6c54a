package migrate

import (
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const signalIndexVersion = 27

// SignalMigrations returns the step that builds [schema.SignalIndex] on a job table. It is empty if the table
// cannot hold signals.
func SignalMigrations(t *schema.Table, d schema.Dialect) sqlq.Migrations {
	if t.Key == "" || t.Group == "" {
		return sqlq.Migrations{}
	}
	index := schema.SignalIndex(t.Assumed(d))
	target := &Target{Dialect: d.Name(), Table: schema.Table{Table: t.Table}, Index: index}
	p := &plan{dialect: d, table: t, target: target, firstColumns: []string{t.ID, t.Group, t.Key}}

	// The step accepts an index that Migrate has built. Undo would make Combine verify the index in a step with a
	// lower number.
	build := p.ownIndex(index)
	build.Undo = nil
	p.addIndexStep(signalIndexVersion, index.Suffix, build)
	return p.migrations()
}
