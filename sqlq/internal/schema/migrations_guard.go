package schema

import (
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/migration"
)

// This file keeps migrations away from an application's table that has the name of one of settle's.
// A table counts as settle's if it has every column that its first migration creates. A custom table
// does too, so that migration also marks a table that it creates, and drops no other.

// OtherNameFix is the fix for a table name that the application already uses.
const OtherNameFix = "give settle's table another name or schema: set app.Config.TablePrefix (command: -table-prefix), " +
	"or without an app the name in the table's own settings"

// IfForeignFix follows the fix for a table that may be either settle's or the application's.
const IfForeignFix = "if it is your application's table, " + OtherNameFix

// IndexGuard is for a database in which an index is dropped without naming its table.
type IndexGuard interface {
	// RemoveOwnIndex is like [Dialect.RemoveIndex], but never drops an index of another table.
	RemoveOwnIndex(t *Table, i *Index) []string
}

// guardMessage returns the error of a guard. MySQL cuts it at a comma, and after 200 characters.
func guardMessage(t *Table) string {
	return fmt.Sprintf("a different table already has this name: %s lacks required columns. "+
		"Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations", t.Name)
}

// CreationMark returns the comment on a table that a migration has created. It is stored in databases,
// so it never changes. It depends on the name, because a copy of the table can inherit the comment.
func (t *Table) CreationMark() string {
	return fmt.Sprintf("created by a settle migration (%08x)", crc32.ChecksumIEEE([]byte(t.Name)))
}

// Creation returns the script that creates a table with the statements, and drops it. Both directions
// reject an existing table that lacks one of the columns, and both can be repeated.
func Creation(d Dialect, t *Table, columns, statements []string) migration.Script {
	// The guard follows CREATE TABLE, whose table may hide another one on the search path.
	return migration.Script{
		Up:   slices.Concat(d.CreateGuarded(t, statements[0], columns, guardMessage(t)), statements[1:]),
		Down: d.DropGuarded(t, columns, guardMessage(t)),
	}
}

// namedColumns returns the distinct columns that have a role.
func (t *Table) namedColumns() []string {
	var all []string
	for _, name := range t.columns() {
		if name != "" && !slices.Contains(all, name) {
			all = append(all, name)
		}
	}
	return all
}
