package migrate

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file writes the SQL that creates and drops one table, column or index, in its plain and its
// resumable form.

// ColumnMarker is for a database whose column migrations can be repeated. Without it, they rely on
// the transaction of the migration tool. The comment [schemastep.ColumnMark] distinguishes the column
// of an earlier run from an application's column of the same name.
type ColumnMarker interface {
	// RejectUnmarkedColumn fails if the column of a role exists without the mark.
	RejectUnmarkedColumn(t *schema.Table, r schema.Role) []string
	// AddMarkedColumn adds the column and its mark atomically, unless the marked column exists.
	AddMarkedColumn(t *schema.Table, r schema.Role) []string
	// RemoveColumn drops the column of a role. It does nothing if the column is missing.
	RemoveColumn(t *schema.Table, r schema.Role) []string
}

// IndexRepairer is for a database in which an interrupted build leaves an invalid index. Its
// statements do nothing if the index is valid or missing.
type IndexRepairer interface {
	// DropInvalidIndex returns a statement that drops the index.
	DropInvalidIndex(t *schema.Table, i *schema.Index) string
	// VerifyIndex returns a statement that rebuilds the index in a transaction. If that would block
	// writers for long, it fails and names the fix.
	VerifyIndex(t *schema.Table, i *schema.Index) string
}

func columnObject(t *schema.Table, r schema.Role) string { return "column " + t.ColumnName(r) }

func indexObject(i *schema.Index) string { return "index " + i.Suffix }

// objectsOf returns the objects of a table that has these indexes.
func objectsOf(t *schema.Table, indexes []schema.Index) []string {
	all := []string{schemastep.TableObject}
	for _, r := range schema.Roles() {
		if t.ColumnName(r) != "" {
			all = append(all, columnObject(t, r))
		}
	}
	for _, i := range indexes {
		all = append(all, indexObject(&i))
	}
	return all
}

// requireColumns returns a statement that fails if the table lacks one of its current columns. The
// names are qualified, because SQLite reads an unknown quoted name as a string.
func (p *plan) requireColumns() string {
	var columns []string
	for _, name := range namedColumns(&p.current) {
		columns = append(columns, "t."+p.dialect.Quote(name))
	}
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE 1 = 0", strings.Join(columns, ", "), p.quotedTable())
}

// checkColumn returns the change that fails if the application has a column with the role's name.
func (p *plan) checkColumn(r schema.Role) schemastep.Change {
	c := schemastep.Change{Object: columnObject(p.table, r)}
	if ddl, ok := p.dialect.(ColumnMarker); ok {
		c.Resumable.Up = ddl.RejectUnmarkedColumn(p.table, r)
	}
	return c
}

// addColumn returns the change that adds the column of a role. Its Down also drops an unmarked column,
// because CreateTable, a baseline and the plain SQL write no mark.
func (p *plan) addColumn(r schema.Role) schemastep.Change {
	t := p.table
	d := p.dialect
	drop := fmt.Sprintf("ALTER TABLE %s DROP COLUMN %s", p.quotedTable(), d.Quote(t.ColumnName(r)))
	plain := schemastep.Script{Up: d.AddColumn(t, r), Down: []string{drop}}
	c := schemastep.Change{Object: columnObject(t, r), Plain: plain, Resumable: plain}
	if ddl, ok := d.(ColumnMarker); ok {
		c.Resumable = schemastep.Script{Up: ddl.AddMarkedColumn(t, r), Down: ddl.RemoveColumn(t, r)}
	}
	return c
}

// ensureColumns returns changes that add the table's columns for the roles unless they exist. They
// are not reverted.
func (p *plan) ensureColumns(roles ...schema.Role) []schemastep.Change {
	var all []schemastep.Change
	for _, r := range roles {
		if p.table.ColumnName(r) == "" {
			continue
		}
		script := schemastep.Script{Up: p.dialect.EnsureColumn(p.table, r)}
		all = append(all, schemastep.Change{Object: columnObject(p.table, r), Plain: script, Resumable: script})
	}
	return all
}

// tuneForRecord returns the change of storage settings. It belongs to the owner of FinalState.
func (p *plan) tuneForRecord(tuner schema.RecordTuner) schemastep.Change {
	up, down := tuner.TuneForRecord(p.table)
	script := schemastep.Script{Up: []string{up}, Down: []string{down}}
	return schemastep.Change{Object: columnObject(p.table, schema.RoleFinalState), Plain: script, Resumable: script}
}

// indexChange is a change that builds an index.
type indexChange struct {
	schemastep.Change
	index *schema.Index
	alone bool // it cannot run in a transaction
}

// addIndex returns the change that builds an index on a new column.
func (p *plan) addIndex(i *schema.Index) indexChange {
	add, alone := p.dialect.AddIndex(p.table.Assumed(p.dialect), i)
	plain := schemastep.Script{Up: []string{add}, Down: p.dropIndex(i)}
	return indexChange{schemastep.Change{Object: indexObject(i), Plain: plain, Resumable: p.ownIndex(i).Resumable}, i, alone}
}

// ensureIndex returns a change that builds an index unless it exists. Its Down drops only the remains
// of an interrupted build.
func (p *plan) ensureIndex(i *schema.Index) indexChange {
	t := p.table
	d := p.dialect
	build, alone := d.EnsureIndex(t.Assumed(d), i)
	script := schemastep.Script{Up: build}
	c := schemastep.Change{Object: indexObject(i), Plain: script, Resumable: script, Undo: p.removeIndex(i)}
	if repairer, ok := d.(IndexRepairer); ok {
		drop := repairer.DropInvalidIndex(t, i)
		c.Resumable = schemastep.Script{Up: append([]string{drop}, build...), Down: []string{drop}}
	}
	return indexChange{c, i, alone}
}

// ownIndex is like ensureIndex, but its Down drops the index.
func (p *plan) ownIndex(i *schema.Index) indexChange {
	c := p.ensureIndex(i)
	c.Plain.Down = p.dropIndex(i)
	c.Resumable.Down = c.Undo
	return c
}

// dropIndex returns the plain statements that drop an index of the table.
func (p *plan) dropIndex(i *schema.Index) []string {
	if g, ok := p.dialect.(IndexGuard); ok {
		return g.RemoveOwnIndex(p.table, i)
	}
	return []string{p.dialect.DropIndex(p.table, i)}
}

// removeIndex is like dropIndex, for an index that may be missing.
func (p *plan) removeIndex(i *schema.Index) []string {
	if g, ok := p.dialect.(IndexGuard); ok {
		return g.RemoveOwnIndex(p.table, i)
	}
	return p.dialect.RemoveIndex(p.table, i)
}

// replaceAll replaces a text in each statement.
func replaceAll(statements []string, old, replacement string) {
	for i, text := range statements {
		statements[i] = strings.ReplaceAll(text, old, replacement)
	}
}
