package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file alters a live table. Adding a column is cheap, because SQLite rewrites no row. Building
// an index blocks writers.

// AddColumn implements engine.Dialect. An added column gets a constant instead of a computed default.
func (d dialect) AddColumn(t *engine.Table, r engine.Role) []string {
	as := engine.DefinitionOf(definitions, r)
	if r == engine.RoleRetryAfter {
		as = "INTEGER NOT NULL DEFAULT 0"
	}
	return []string{t.AddColumnSQL(d, r, as)}
}

// AddIndex implements engine.Dialect.
func (dialect) AddIndex(l *engine.Layout, i *engine.Index) (text string, alone bool) {
	return strings.Replace(createIndex(&l.Table, i), " IF NOT EXISTS", "", 1), false
}

// DropIndex implements engine.Dialect.
func (dialect) DropIndex(t *engine.Table, i *engine.Index) string {
	return "DROP INDEX " + indexName(t, i)
}

// Indexed implements engine.Dialect.
func (dialect) Indexed(ctx context.Context, db engine.DB, l *engine.Layout, i *engine.Index) (there, taken bool, err error) {
	if there, err = hasIndexes(ctx, db, l, []engine.Index{*i}); there || err != nil {
		return there, false, err
	}
	var in any
	if l.Schema != "" {
		in = l.Schema
	}
	rows, err := db.Query(ctx, "SELECT 1 FROM pragma_index_list(?1, ?2) WHERE name = ?3 COLLATE NOCASE", l.Name, in, l.Name+"_"+i.Suffix)
	if err != nil {
		return false, false, err
	}
	taken = rows.Next()
	return false, taken, errors.Join(rows.Err(), rows.Close())
}

// EnsureColumn is AddColumn for a column that may exist. SQLite has no conditional DDL, so it adds a
// placeholder column, and then renames or removes that column in the table's stored definition. No row
// has a value for the placeholder, because the savepoint makes both steps atomic. The statements are
// one text, so that they run on one connection.
func (d dialect) EnsureColumn(t *engine.Table, r engine.Role) []string {
	const placeholder = `"settle_new_column"`
	schema := cmp.Or(t.Schema, "main")
	added := placeholder + " " + engine.DefinitionOf(definitions, r)
	return []string{strings.Join([]string{
		"SAVEPOINT settle_column",
		fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s", engine.QuotedName(d, t.Schema, t.Name), added),
		"PRAGMA writable_schema = ON",
		fmt.Sprintf("UPDATE %s.sqlite_master SET sql = CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo(%s, %s) AS c WHERE c.name = %s COLLATE NOCASE) "+
			"THEN replace(sql, %s, '') ELSE replace(sql, %s, %s) END WHERE type = 'table' AND name = %[2]s COLLATE NOCASE",
			quote(schema), literal(t.Name), literal(schema), literal(t.ColumnName(r)), literal(", "+added), literal(placeholder), literal(quote(t.ColumnName(r)))),
		"PRAGMA writable_schema = RESET",
		"RELEASE settle_column",
	}, "; ")}
}

// EnsureIndex is AddIndex with IF NOT EXISTS.
func (dialect) EnsureIndex(l *engine.Layout, i *engine.Index) (statements []string, alone bool) {
	return []string{createIndex(&l.Table, i)}, false
}

// RemoveIndex is DropIndex with IF EXISTS.
func (dialect) RemoveIndex(t *engine.Table, i *engine.Index) []string {
	return []string{"DROP INDEX IF EXISTS " + indexName(t, i)}
}

// IndexName returns the quoted name of an index.
func (dialect) IndexName(t *engine.Table, i *engine.Index) string {
	return quote(t.Name + "_" + i.Suffix)
}
