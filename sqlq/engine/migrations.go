package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file is how the recommended tables have grown. A table that lacks what came later works without it, and a column that a later release
// adds is in nobody's way. So the columns themselves tell a table's version, and none is written down.

// later are the roles that came after the first version of the recommended tables. A new one goes to the end with the next free number, and
// migrations that are released do not change: files in testdata/migrations hold them fast.
var later = []struct {
	role    Role
	version int    // of the migration that adds the column; its index has the next one, as some databases make it by itself
	without string // what a queue cannot do whose table has no such column
}{
	{RoleCreatedAt, 2, "message age is unknown"},
	{RoleUnique, 3, "messages with a unique key are rejected"},
	{RoleExpiresAt, 5, "messages with Expires are rejected"},
}

// Migrations returns the numbered schema migrations that create the table, for use with a migration
// tool.
func (q *Queue) Migrations() sqlq.Migrations {
	if q.invalid != nil {
		return nil
	}
	var roles []Role
	for _, l := range later {
		roles = append(roles, l.role)
	}
	d := q.db.Dialect
	all := sqlq.Migrations{q.table.First(d, 1, roles...)}
	for _, l := range later {
		all = append(all, q.table.Addition(d, l.version, l.role)...)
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
	column := t.Columns()[r]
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

// allIndexes are those that CreateTable makes.
func (t *Table) allIndexes() []Index {
	all := t.Indexes()
	if i := t.KeyIndex(); i != nil {
		all = append(all, *i)
	}
	return all
}

// assumed is the layout of a table that is as recommended, as far as an index depends on it.
func (t *Table) assumed(d Dialect) *Layout {
	return &Layout{Table: Table{Table: t.Table}, d: d, found: map[string]Column{t.RetryAfter: {Name: t.RetryAfter, NotNull: true}}}
}

// outdated is what is told at the start of a table that is older than this release: what that costs, and how to follow.
func (q *Queue) outdated(ctx context.Context, l *Layout) (weak []error, err error) {
	d := q.db.Dialect
	for _, came := range later {
		name := q.table.Columns()[came.role]
		switch {
		case name == "":
		case !l.Has(came.role):
			weak = append(weak, fmt.Errorf("%s: the table has no column %q, so %s: migration %d adds it; run: %s",
				q.name, name, came.without, came.version, strings.Join(d.AddColumn(&q.table, came.role), "; ")))
		case came.role == RoleUnique:
			kept, err := d.KeepsApart(ctx, q.db.DB, l)
			if err != nil {
				return nil, d.Explain(q.name, fmt.Errorf("checking the unique key index: %w", err))
			}
			add, _ := d.AddIndex(l, l.KeyIndex())
			switch {
			case kept:
			case add == "":
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: a partitioned table cannot have one; remove Table.Unique",
					q.name, strings.Join(l.KeyColumns(), " and "), came.without))
			default:
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: migration %d creates it; run: %s",
					q.name, strings.Join(l.KeyColumns(), " and "), came.without, came.version+1, add))
			}
		}
	}
	return weak, nil
}
