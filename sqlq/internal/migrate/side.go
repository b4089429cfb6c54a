package migrate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file adds columns to a table whose columns have no roles.

// AddedColumn is a column that a table has gained after its first migration. Its definition has a default,
// because a process that does not know the column may insert rows.
type AddedColumn struct{ Name, Definition string }

// ColumnsAlterer is for a database that changes several columns in one atomic statement. Without it, each
// column takes a statement, and their migration relies on the transaction of the migration tool.
type ColumnsAlterer interface {
	// IfColumn returns statements that run alter if the table has the column, or with !exists if it does not.
	IfColumn(t *schema.Table, column string, exists bool, alter string) []string
}

// ExtendedMigrations returns the migration numbered first, which runs g.Create, and the one numbered second,
// which adds g.Added. what names the second.
func (g *Target) ExtendedMigrations(d schema.Dialect, first, second int, what string) sqlq.Migrations {
	p := &plan{dialect: d, table: &g.Table, target: g, firstColumns: g.Columns, objects: []string{schemastep.TableObject}}
	creation := p.creationStep(first, "", []string{g.Create})
	creation.Name = g.Table.Name
	p.add(creation)

	script := alterColumns(d, &g.Table, g.Added)
	addition := p.step(second, what, schemastep.Change{Object: "columns " + what, Plain: script, Resumable: script})
	p.add(addition)

	var definitions, names []string
	for _, c := range g.Added {
		definitions = append(definitions, c.Name+" "+c.Definition)
		names = append(names, "t."+c.Name)
	}
	last := g.Columns[len(g.Columns)-1]
	head, tail, _ := strings.Cut(g.Create, "\n    "+last+" ")
	create := head + "\n    " + last + " " + strings.Replace(tail, ",\n", ",\n    "+strings.Join(definitions, ",\n    ")+",\n", 1)
	require := fmt.Sprintf("SELECT %s FROM %s AS t WHERE 1 = 0", strings.Join(names, ", "), p.quotedTable())
	baseline := p.creationStep(second, "baseline", []string{create, require})
	p.steps[1].Baseline = &baseline
	return p.migrations()
}

// alterColumns returns the script that adds and drops the columns. The first shows whether that is done.
func alterColumns(d schema.Dialect, t *schema.Table, columns []AddedColumn) (script schemastep.Script) {
	var add, drop []string
	for _, c := range columns {
		add = append(add, "ADD COLUMN "+c.Name+" "+c.Definition)
		drop = append(drop, "DROP COLUMN "+c.Name)
	}
	alter := "ALTER TABLE " + schema.QuotedName(d, t.Schema, t.Name) + " "
	if server, ok := d.(ColumnsAlterer); ok && len(columns) > 0 {
		script.Up = server.IfColumn(t, columns[0].Name, false, alter+strings.Join(add, ", "))
		script.Down = server.IfColumn(t, columns[0].Name, true, alter+strings.Join(drop, ", "))
		return script
	}
	for i := range columns {
		script.Up = append(script.Up, alter+add[i])
		script.Down = append(script.Down, alter+drop[i])
	}
	return script
}

// MissingColumns returns those of the columns that were not found.
func MissingColumns(columns []AddedColumn, found []schema.Column) []AddedColumn {
	return slices.DeleteFunc(slices.Clone(columns), func(added AddedColumn) bool {
		return slices.ContainsFunc(found, func(c schema.Column) bool { return strings.EqualFold(c.Name, added.Name) })
	})
}
