package migrate

import (
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file lists the numbered migrations of the standard tables.

// sharedIndexVersions numbers the steps that build the indexes of migration 1 for a queue that joins
// an existing table. They occur only in a set of [sqlq.Combine].
var sharedIndexVersions = map[string]int{"claim": 17, "line": 18, "held": 19}

// QueueMigrations returns the versioned steps that build a queue table.
func QueueMigrations(t *schema.Table, d schema.Dialect) sqlq.Migrations {
	later := []schema.Role{schema.RolePriority, schema.RoleProcessedAt}
	rolesOf := map[int][]schema.Role{}
	for _, added := range schema.AddedRoles {
		later = append(later, added.Role)
		rolesOf[added.Version] = append(rolesOf[added.Version], added.Role)
	}
	p := newPlan(t, d, later...)
	p.create(1)
	standardSteps := 0
	standard := &Target{Dialect: d.Name()}
	for version := 2; version <= schema.AddedRoles[len(schema.AddedRoles)-1].Version; version++ {
		if version == firstOptionalVersion {
			standardSteps = len(p.steps)
			standard.Table.Table = p.current.Table
			p.addOptionalColumns()
		}
		p.addColumns(version, rolesOf[version]...)
	}
	// The steps of sqlq.Standard equal the first steps of sqlq.Jobs, so their targets must be equal too.
	p.target.Includes = standard
	all := p.migrations()
	schemastep.SetTarget(all[:standardSteps], standard)
	return all
}

// SideMigrations returns the versioned steps that build the side table of an outbox.
func SideMigrations(t *schema.Table, records sqlq.Table, d schema.Dialect) sqlq.Migrations {
	p := newPlan(t, d, schema.RoleUnique, schema.RoleExpiresAt)
	p.target.Records = &records
	p.create(2)
	p.addColumns(3, schema.RoleUnique)
	p.addColumns(5, schema.RoleExpiresAt)
	return p.migrations()
}

// First returns the migration that creates a table which is never altered.
func First(t *schema.Table, d schema.Dialect, version int) sqlq.Migration {
	p := newPlan(t, d)
	p.create(version)
	p.target.Columns = p.firstColumns
	return p.migrations()[0]
}
