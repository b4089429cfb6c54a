package schema

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migration"
)

// This file records how the standard tables have evolved. A table works without later columns, and
// older releases ignore columns they do not know. The columns therefore identify a table's version,
// and no version number is stored.

// addedColumns lists the roles added after the first version of the standard tables. Append a new
// role with the next free number, which is above [migration.VerifyVersion]. The effect of a
// released migration never changes; the files in testdata/migrations pin it.
var addedColumns = []struct {
	role    Role
	version int    // the migration that adds the column; the next one adds its index, which some databases build separately
	without string // the warning at start if the column is missing; empty for none
}{
	{RoleCreatedAt, 2, "message age is unknown"},
	{RoleUnique, 3, "messages with a unique key are rejected"},
	{RoleExpiresAt, 5, "messages with Expires are rejected"},
	{RoleSnoozes, 6, ""}, // reported at the first snooze, see [UncountedSnoozes]
	// Versions 7 to 12 add Priority and ProcessedAt; see migrations_optional.go.
	{RoleFinalState, 13, "jobs have no record"},
	{RoleHistory, 13, ""},
	{RoleResult, 13, ""},
	{RoleProgress, 13, ""},
	{RoleSteps, 14, "durable steps fail"},
	{RoleBatch, 15, "jobs cannot join a batch"},
}

// sharedIndexVersions numbers the steps that build the indexes of migration 1 for a queue that joins
// an existing table. They occur only in a set of [sqlq.Combine].
var sharedIndexVersions = map[string]int{"claim": 17, "line": 18, "held": 19}

// QueueMigrations returns the versioned steps that build a queue table.
func QueueMigrations(t *Table, d Dialect) sqlq.Migrations {
	later := []Role{RolePriority, RoleProcessedAt}
	rolesOf := map[int][]Role{}
	for _, added := range addedColumns {
		later = append(later, added.role)
		rolesOf[added.version] = append(rolesOf[added.version], added.role)
	}
	p := newPlan(t, d, later...)
	p.create(1)
	standardSteps := 0
	standard := &Target{Dialect: d.Name()}
	for version := 2; version <= addedColumns[len(addedColumns)-1].version; version++ {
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
	migration.SetTarget(all[:standardSteps], standard)
	return all
}

// SideMigrations returns the versioned steps that build the side table of an outbox.
func SideMigrations(t *Table, records sqlq.Table, d Dialect) sqlq.Migrations {
	p := newPlan(t, d, RoleUnique, RoleExpiresAt)
	p.target.Records = &records
	p.create(2)
	p.addColumns(3, RoleUnique)
	p.addColumns(5, RoleExpiresAt)
	return p.migrations()
}

// First returns the migration that creates the table without the columns of the roles in before.
func (t *Table) First(d Dialect, version int, before ...Role) sqlq.Migration {
	p := newPlan(t, d, before...)
	p.create(version)
	p.target.Columns = p.firstColumns
	return p.migrations()[0]
}

// allIndexes returns the indexes that CreateTable creates.
func (t *Table) allIndexes() []Index {
	all := t.Indexes()
	if i := t.KeyIndex(); i != nil {
		all = append(all, *i)
	}
	return all
}

// assumed returns the layout of a standard table, to the extent that indexes depend on it.
func (t *Table) assumed(d Dialect) *Layout {
	return &Layout{Table: Table{Table: t.Table}, d: d, found: map[string]Column{t.RetryAfter: {Name: t.RetryAfter, NotNull: true}}}
}

// MigrationWarnings returns the warnings logged at start for an outdated table: which features are
// missing, and how to migrate.
func MigrationWarnings(ctx context.Context, t *Table, db driver.Execer, l *Layout, source string) (weak []error, err error) {
	d := l.d
	for _, came := range addedColumns {
		name := t.ColumnName(came.role)
		switch {
		case name == "", came.without == "":
		case !l.Has(came.role):
			var names, add []string
			for _, same := range addedColumns {
				if _, found := l.found[t.ColumnName(same.role)]; same.version == came.version && !found {
					names = append(names, strconv.Quote(t.ColumnName(same.role)))
					add = append(add, d.AddColumn(t, same.role)...)
				}
			}
			weak = append(weak, fmt.Errorf("%s: the table has no column %s, so %s: migration %d adds it, and so does Migrate; run: %s",
				source, strings.Join(names, " or "), came.without, came.version, strings.Join(add, "; ")))
		case came.role == RoleUnique:
			kept, err := d.KeepsApart(ctx, db, l)
			if err != nil {
				return nil, d.Explain(source, fmt.Errorf("checking the unique key index: %w", err))
			}
			add, _ := d.AddIndex(l, l.KeyIndex())
			switch {
			case kept:
			case add == "":
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: a partitioned table cannot have one; remove Table.Unique",
					source, strings.Join(l.KeyColumns(), " and "), came.without))
			default:
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: migration %d creates it, and so does Migrate; run: %s",
					source, strings.Join(l.KeyColumns(), " and "), came.without, came.version+1, add))
			}
		}
	}
	return weak, nil
}
