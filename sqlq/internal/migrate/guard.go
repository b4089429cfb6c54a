package migrate

import (
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file keeps migrations away from an application's table that has the name of one of settle's.
// A table counts as settle's if it has every column that its first migration creates. A custom table
// does too, so that migration also marks a table that it creates, and drops no other.

// IndexGuard is for a database in which an index is dropped without naming its table.
type IndexGuard interface {
	// RemoveOwnIndex is like [schema.Dialect.RemoveIndex], but never drops an index of another table.
	RemoveOwnIndex(t *schema.Table, i *schema.Index) []string
}

// guardMessage returns the error of a guard. MySQL cuts it at a comma, and after 200 characters.
func guardMessage(t *schema.Table) string {
	return fmt.Sprintf("a different table already has this name: %s lacks required columns. "+
		"Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations", t.Name)
}

// Creation returns the script that creates a table with the statements, and drops it. Both directions
// reject an existing table that lacks one of the columns, and both can be repeated.
func Creation(d schema.Dialect, t *schema.Table, columns, statements []string) schemastep.Script {
	// The guard follows CREATE TABLE, whose table may hide another one on the search path.
	return schemastep.Script{
		Up:   slices.Concat(d.CreateGuarded(t, statements[0], columns, guardMessage(t)), statements[1:]),
		Down: d.DropGuarded(t, columns, guardMessage(t)),
	}
}

// namedColumns returns the distinct columns that have a role.
func namedColumns(t *schema.Table) []string {
	var all []string
	for _, r := range schema.Roles() {
		if name := t.ColumnName(r); name != "" && !slices.Contains(all, name) {
			all = append(all, name)
		}
	}
	return all
}
