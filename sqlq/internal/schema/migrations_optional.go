package schema

import (
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
)

// This file builds migrations 7 to 12, which add the Priority and ProcessedAt columns.
//
// Up to release 6133a07, migration 1 created these columns, so each step first checks whether it is
// needed, and no step is reverted. A table may gain the two columns in either order, and tools run only
// numbers above the last one that they have run. Steps 7 and 8 therefore serve the column that comes
// first, and the later steps repeat them for the second.
//
// SQLite can add a column conditionally only by editing its catalog, which a connection in defensive
// mode rejects. A table with the job record, which no program for 6133a07 has, gets plain steps there.

// optionalMigrations returns the steps that the table needs.
func (t *Table) optionalMigrations(d Dialect, ensure ConditionalDDL) (all sqlq.Migrations) {
	_, server := d.(Server)
	plain, table := !server && t.History != "", QuotedName(d, t.Schema, t.Name)
	add := func(name string, up, down []string, alone bool) {
		all = append(all, sqlq.Migration{Version: 7 + len(all), Name: t.Name + "_" + name, Up: orNothing(up), Down: orNothing(down), Alone: alone})
	}
	columns := func(name string, roles ...Role) {
		var up, down []string
		for _, r := range roles {
			switch column := t.ColumnName(r); {
			case column == "":
			case !plain:
				up = append(up, ensure.EnsureColumn(t, r)...)
			case r == RoleProcessedAt: // without the column, completed rows would count as waiting
				down = append(down, fmt.Sprintf("DELETE FROM %s WHERE %s IS NOT NULL", table, d.Quote(column)))
				fallthrough
			default:
				up, down = append(up, d.AddColumn(t, r)...), append(down, fmt.Sprintf("ALTER TABLE %s DROP COLUMN %s", table, d.Quote(column)))
			}
		}
		add(name, up, down, false)
	}
	index := func(suffix string) {
		indexes := t.Indexes()
		if at := slices.IndexFunc(indexes, func(i Index) bool { return i.Suffix == suffix }); at >= 0 {
			i := &indexes[at]
			if other := t.reshaped(*i); other != nil {
				i = other
			}
			var down []string
			if plain {
				down = append(down, d.DropIndex(t, i))
			}
			up, alone := ensure.EnsureIndex(t.assumed(d), i)
			add(suffix+"_index", up, down, alone)
		}
	}
	if t.Priority == "" && t.ProcessedAt == "" {
		return nil
	}
	if plain { // each column and index is added once
		columns("optional_columns", RoleProcessedAt)
		if t.Priority == "" {
			index("claim")
		} else {
			add("claim_index", nil, nil, false)
		}
		columns(t.ProcessedAt)
	} else {
		columns("optional_columns", RolePriority, RoleProcessedAt)
		if index("claim"); t.ProcessedAt == "" {
			return all
		}
		columns(t.ProcessedAt, RoleProcessedAt)
	}
	index("processed")
	index("line") // only with FIFO, which excludes Priority
	if t.Priority != "" {
		columns(t.Priority, RolePriority)
		index("claim")
	}
	return all
}

// orNothing returns the statements, or one without effect if there are none.
func orNothing(statements []string) []string {
	if len(statements) == 0 {
		return []string{"SELECT 1"}
	}
	return statements
}

// reshaped returns an index under the name that it gets when Priority or ProcessedAt is added to an
// existing table, or nil if those columns do not change the index. The index with the usual name
// stays, because consumers that do not know the new columns need it.
func (t *Table) reshaped(i Index) *Index {
	if i.Suffix != "claim" && i.Suffix != "line" || t.Priority == "" && t.ProcessedAt == "" {
		return nil
	}
	if t.ProcessedAt != "" {
		i.Suffix += "_waiting"
	}
	if t.Priority != "" {
		i.Suffix += "_priority"
	}
	return &i
}
