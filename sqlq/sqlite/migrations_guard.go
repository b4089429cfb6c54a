package sqlite

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps migrations away from the application's tables and indexes.

// Guard fails if the table exists and lacks one of the columns.
//
// It first takes the write lock, because a transaction that begins with a read cannot wait for other
// writers later. The pragma takes that lock without needing a table, and releases at most one free page.
func (dialect) Guard(t *schema.Table, columns []string, message string) string {
	lock := "PRAGMA incremental_vacuum(1)"
	if t.Schema != "" {
		lock = "PRAGMA " + quote(t.Schema) + ".incremental_vacuum(1)"
	}
	found := fmt.Sprintf("SELECT sum(name COLLATE NOCASE IN (%s)) FROM %s", literals(columns), pragmaTable("table_xinfo", t.Schema, t.Name))
	return lock + "; " + failIf(fmt.Sprintf("(%s) < %d", found, len(columns)), message)
}

// CreateGuarded puts the mark into an SQL comment, which the catalog keeps.
func (d dialect) CreateGuarded(t *schema.Table, create string, columns []string, message string) []string {
	head := quote(t.Name) + " (\n"
	return []string{strings.Replace(create, head, head+"    /* "+t.CreationMark()+" */\n", 1), d.Guard(t, columns, message)}
}

// DropGuarded runs Guard, and drops the table if it exists. It fails if the table lacks its mark, because
// SQLite cannot skip a statement.
func (d dialect) DropGuarded(t *schema.Table, columns []string, message string) []string {
	unmarked := fmt.Sprintf("EXISTS (SELECT 1 FROM %s) AND NOT EXISTS (SELECT 1 FROM %s.sqlite_master WHERE name = %s COLLATE NOCASE AND instr(sql, %s))",
		pragmaTable("table_xinfo", t.Schema, t.Name), quote(cmp.Or(t.Schema, "main")), literal(t.Name), literal(t.CreationMark()))
	kept := fmt.Sprintf("this migration did not create table %s and keeps it: record the migration as reverted, or drop the table yourself and repeat it", t.Name)
	return []string{d.Guard(t, columns, message), failIf(unmarked, kept), "DROP TABLE IF EXISTS " + schema.QuotedName(d, t.Schema, t.Name)}
}

// RemoveOwnIndex drops the index if it exists. It fails if the index belongs to another table, because
// SQLite cannot skip a statement.
func (d dialect) RemoveOwnIndex(t *schema.Table, i *schema.Index) []string {
	name := t.Name + "_" + i.Suffix
	foreign := fmt.Sprintf("EXISTS (SELECT 1 FROM %s) AND NOT EXISTS (SELECT 1 FROM %s WHERE name = %s COLLATE NOCASE)",
		pragmaTable("index_info", t.Schema, name), pragmaTable("index_list", t.Schema, t.Name), literal(name))
	message := fmt.Sprintf("index %s does not belong to table %s: recreate it under another name and repeat this migration", name, t.Name)
	return append([]string{failIf(foreign, message)}, d.RemoveIndex(t, i)...)
}

// failIf returns a statement that fails if a condition is true. Only a trigger can raise an error, so
// it passes the message as an invalid JSON path, which SQLite reports.
func failIf(condition, message string) string {
	return fmt.Sprintf("SELECT 1 WHERE json_extract('{}', CASE WHEN %s THEN %s ELSE '$' END) IS NULL", condition, literal(message))
}

// pragmaTable returns the table-valued function of a pragma that describes one object.
func pragmaTable(pragma, schema, object string) string {
	arguments := []string{object}
	if schema != "" {
		arguments = append(arguments, schema)
	}
	return fmt.Sprintf("pragma_%s(%s)", pragma, literals(arguments))
}

// literals returns a comma-separated list of string literals.
func literals(texts []string) string {
	var all []string
	for _, text := range texts {
		all = append(all, literal(text))
	}
	return strings.Join(all, ", ")
}
