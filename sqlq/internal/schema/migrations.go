package schema

import (
	"context"
	"fmt"
	"slices"
	"strconv"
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
	// Versions 7 to 12 add Priority and ProcessedAt; see migrations_optional.go.
	{RoleFinalState, 13, "jobs have no record"},
	{RoleHistory, 13, ""},
	{RoleResult, 13, ""},
	{RoleProgress, 13, ""},
	{RoleSteps, 14, "durable steps fail"},
	{RoleBatch, 15, "jobs cannot join a batch"},
}

// QueueMigrations returns the versioned steps that build a queue table.
func QueueMigrations(t *Table, d Dialect) sqlq.Migrations {
	var roles []Role
	for _, l := range addedColumns {
		roles = append(roles, l.role)
	}
	var all sqlq.Migrations
	if conditional, ok := d.(ConditionalDDL); ok {
		roles, all = append(roles, RolePriority, RoleProcessedAt), t.optionalMigrations(d, conditional)
	}
	all = append(all, t.First(d, 1, roles...))
	for _, l := range addedColumns {
		steps := t.Addition(d, l.version, l.role)
		if tuner, ok := d.(RecordTuner); ok && l.role == RoleFinalState && len(steps) > 0 {
			up, down := tuner.TuneForRecord(t)
			steps[0].Up, steps[0].Down = slices.Insert(steps[0].Up, 0, up), slices.Insert(steps[0].Down, 0, down)
		}
		if last := &all[len(all)-1]; len(steps) > 0 && last.Version == l.version { // a further column of the record
			last.Name, last.Up, last.Down = t.Name+"_record", append(last.Up, steps[0].Up...), append(last.Down, steps[0].Down...)
			continue
		}
		all = append(all, steps...)
	}
	slices.SortFunc(all, func(a, b sqlq.Migration) int { return a.Version - b.Version })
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
			var names, add []string
			for _, same := range addedColumns {
				if _, found := l.found[t.ColumnName(same.role)]; same.version == came.version && !found {
					names, add = append(names, strconv.Quote(t.ColumnName(same.role))), append(add, d.AddColumn(t, same.role)...)
				}
			}
			weak = append(weak, fmt.Errorf("%s: the table has no column %s, so %s: migration %d adds it; run: %s",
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
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: migration %d creates it; run: %s",
					source, strings.Join(l.KeyColumns(), " and "), came.without, came.version+1, add))
			}
		}
	}
	return weak, nil
}
