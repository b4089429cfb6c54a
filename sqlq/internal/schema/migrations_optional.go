package schema

import (
	"slices"

	"github.com/settlemq/settle/sqlq"
)

// This file builds migrations 7 to 12, which add the Priority and ProcessedAt columns.
//
// Up to release 6133a07, migration 1 created these columns, so each step first checks whether it is
// needed, and no step is reverted. A table may gain the two columns in either order, and tools run only
// numbers above the last one that they have run. Steps 7 and 8 therefore serve the column that comes
// first, and the later steps repeat them for the second.

// optionalMigrations returns the steps that the table needs.
func (t *Table) optionalMigrations(d Dialect, ensure ConditionalDDL) (all sqlq.Migrations) {
	add := func(name string, up []string, alone bool) {
		all = append(all, sqlq.Migration{Version: 7 + len(all), Name: t.Name + "_" + name, Up: up, Down: []string{"SELECT 1"}, Alone: alone})
	}
	columns := func(name string, roles ...Role) {
		var up []string
		for _, r := range roles {
			if t.ColumnName(r) != "" {
				up = append(up, ensure.EnsureColumn(t, r)...)
			}
		}
		add(name, up, false)
	}
	index := func(suffix string) {
		indexes := t.Indexes()
		if at := slices.IndexFunc(indexes, func(i Index) bool { return i.Suffix == suffix }); at >= 0 {
			i := &indexes[at]
			if other := t.reshaped(*i); other != nil {
				i = other
			}
			up, alone := ensure.EnsureIndex(t.assumed(d), i)
			add(suffix+"_index", up, alone)
		}
	}
	if t.Priority == "" && t.ProcessedAt == "" {
		return nil
	}
	columns("optional_columns", RolePriority, RoleProcessedAt)
	index("claim")
	if t.ProcessedAt == "" {
		return all
	}
	columns(t.ProcessedAt, RoleProcessedAt)
	index("processed")
	index("line") // only with FIFO, which excludes Priority
	if t.Priority != "" {
		columns(t.Priority, RolePriority)
		index("claim")
	}
	return all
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
