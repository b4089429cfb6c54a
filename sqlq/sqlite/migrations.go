package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file alters a live table. Adding a column is cheap, because SQLite rewrites no row. Building
// an index blocks writers.

// AddColumn implements schema.Dialect. An added column gets a constant instead of a computed default.
func (d dialect) AddColumn(t *schema.Table, r schema.Role) []string {
	as := schema.DefinitionOf(definitions, r)
	if r == schema.RoleRetryAfter {
		as = "INTEGER NOT NULL DEFAULT 0"
	}
	return []string{t.AddColumnSQL(d, r, as)}
}

// AddIndex implements schema.Dialect.
func (dialect) AddIndex(l *schema.Layout, i *schema.Index) (text string, alone bool) {
	return strings.Replace(createIndex(&l.Table, i), " IF NOT EXISTS", "", 1), false
}

// DropIndex implements schema.Dialect.
func (dialect) DropIndex(t *schema.Table, i *schema.Index) string {
	return "DROP INDEX " + indexName(t, i)
}

// Indexed implements schema.Dialect.
func (dialect) Indexed(ctx context.Context, db driver.DB, l *schema.Layout, i *schema.Index) (there, taken bool, err error) {
	if there, err = hasIndexes(ctx, db, l, []schema.Index{*i}); there || err != nil {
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
func (d dialect) EnsureColumn(t *schema.Table, r schema.Role) []string {
	const placeholder = `"settle_new_column"`
	schemaName := cmp.Or(t.Schema, "main")
	added := placeholder + " " + schema.DefinitionOf(definitions, r)
	return []string{strings.Join([]string{
		"SAVEPOINT settle_column",
		fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s", schema.QuotedName(d, t.Schema, t.Name), added),
		"PRAGMA writable_schema = ON",
		fmt.Sprintf("UPDATE %s.sqlite_master SET sql = CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo(%s, %s) AS c WHERE c.name = %s COLLATE NOCASE) "+
			"THEN replace(sql, %s, '') ELSE replace(sql, %s, %s) END WHERE type = 'table' AND name = %[2]s COLLATE NOCASE",
			quote(schemaName), literal(t.Name), literal(schemaName), literal(t.ColumnName(r)), literal(", "+added), literal(placeholder), literal(quote(t.ColumnName(r)))),
		"PRAGMA writable_schema = RESET",
		"RELEASE settle_column",
	}, "; ")}
}

// EnsureIndex is AddIndex with IF NOT EXISTS.
func (dialect) EnsureIndex(l *schema.Layout, i *schema.Index) (statements []string, alone bool) {
	return []string{createIndex(&l.Table, i)}, false
}

// RemoveIndex is DropIndex with IF EXISTS.
func (dialect) RemoveIndex(t *schema.Table, i *schema.Index) []string {
	return []string{"DROP INDEX IF EXISTS " + indexName(t, i)}
}

// IndexName returns the quoted name of an index.
func (dialect) IndexName(t *schema.Table, i *schema.Index) string {
	return quote(t.Name + "_" + i.Suffix)
}
