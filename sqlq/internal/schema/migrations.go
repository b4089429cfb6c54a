package schema

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file records how the standard tables have evolved. A table works without later columns, and
// older releases ignore columns they do not know. The columns therefore identify a table's version,
// and no version number is stored.

// addedColumns lists the roles added after the first version of the standard tables. Append a new
// role with the next free number. Released migrations never change; the files in
// testdata/migrations pin them.
var addedColumns = []struct {
	role    Role
	version int    // the migration that adds the column; the next one adds its index, which some databases build separately
	without string // the warning at start if the column is missing; empty for none
}{
	{RoleCreatedAt, 2, "message age is unknown"},
	{RoleUnique, 3, "messages with a unique key are rejected"},
	{RoleExpiresAt, 5, "messages with Expires are rejected"},
	{RoleSnoozes, 6, ""}, // reported at the first snooze, see [UncountedSnoozes]
}

// QueueMigrations returns the versioned steps that build a queue table.
func QueueMigrations(t *Table, d Dialect) sqlq.Migrations {
	var roles []Role
	for _, l := range addedColumns {
		roles = append(roles, l.role)
	}
	all := sqlq.Migrations{t.First(d, 1, roles...)}
	for _, l := range addedColumns {
		all = append(all, t.Addition(d, l.version, l.role)...)
	}
	return all
}

// First returns the migration that creates the table without the columns of the roles in before.
func (t *Table) First(d Dialect, version int, before ...Role) sqlq.Migration {
	first := *t
	for _, r := range before {
		first.drop(r)
	}
	return sqlq.Migration{Version: version, Name: t.Name, Up: d.Create(&first), Down: []string{"DROP TABLE " + QuotedName(d, t.Schema, t.Name)}}
}

// Addition returns the migration that adds a role's column, followed by one for each index that the
// column needs. It returns nil if the table has no column for the role.
func (t *Table) Addition(d Dialect, version int, r Role) sqlq.Migrations {
	column := t.ColumnName(r)
	if column == "" {
		return nil
	}
	name, l := t.Name+"_"+column, t.assumed(d)
	all := sqlq.Migrations{{
		Version: version, Name: name, Up: d.AddColumn(t, r),
		Down: []string{fmt.Sprintf("ALTER TABLE %s DROP COLUMN %s", l.Ref(), d.Quote(column))},
	}}
	before := *t
	before.drop(r)
	for _, i := range t.allIndexes() {
		if slices.ContainsFunc(before.allIndexes(), func(b Index) bool { return b.Suffix == i.Suffix }) {
			continue
		}
		version++
		add, alone := d.AddIndex(l, &i)
		all = append(all, sqlq.Migration{Version: version, Name: name + "_index", Up: []string{add}, Down: []string{d.DropIndex(t, &i)}, Alone: alone})
	}
	return all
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
			weak = append(weak, fmt.Errorf("%s: the table has no column %q, so %s: migration %d adds it; run: %s",
				source, name, came.without, came.version, strings.Join(d.AddColumn(t, came.role), "; ")))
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
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: migration %d creates it; run: %s",
					source, strings.Join(l.KeyColumns(), " and "), came.without, came.version+1, add))
			}
		}
	}
	return weak, nil
}
