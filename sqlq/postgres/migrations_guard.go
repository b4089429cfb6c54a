package postgres

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps migrations away from the application's tables and indexes.

// Guard fails if the table exists and lacks one of the columns.
func (dialect) Guard(t *schema.Table, columns []string, message string) string {
	return do(raiseIfLacking(t, columns, message))
}

// CreateGuarded makes the mark the table's comment. CREATE TABLE cannot set one, so it adds a constraint
// that shows the table to be new, and the second statement replaces that.
func (d dialect) CreateGuarded(t *schema.Table, create string, columns []string, message string) []string {
	const isNew = "settle_new_table"
	table := schema.QuotedName(d, t.Schema, t.Name)
	mark := fmt.Sprintf("IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(%s) AND conname = '%s') "+
		"THEN ALTER TABLE %s DROP CONSTRAINT %[2]s; COMMENT ON TABLE %[3]s IS %s; END IF", literal(table), isNew, table, literal(t.CreationMark()))
	return []string{
		strings.Replace(create, table+" (\n", table+" (\n    CONSTRAINT "+isNew+" CHECK (true),\n", 1),
		do(raiseIfLacking(t, columns, message) + "; " + mark),
	}
}

// DropGuarded checks and drops the table in one statement, because psql continues after an error.
func (d dialect) DropGuarded(t *schema.Table, columns []string, message string) []string {
	table := schema.QuotedName(d, t.Schema, t.Name)
	drop := fmt.Sprintf("IF obj_description(to_regclass(%s), 'pg_class') = %s THEN DROP TABLE %s; END IF", literal(table), literal(t.CreationMark()), table)
	return []string{do(raiseIfLacking(t, columns, message) + "; " + drop)}
}

// raiseIfLacking returns PL/pgSQL code that fails if the table exists and lacks one of the columns.
func raiseIfLacking(t *schema.Table, columns []string, message string) string {
	table := literal(schema.QuotedName(dialect{}, t.Schema, t.Name))
	found := fmt.Sprintf("SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(%s) AND attname IN (%s)", table, literals(columns))
	return fmt.Sprintf("IF to_regclass(%s) IS NOT NULL AND (%s) < %d THEN RAISE duplicate_table USING MESSAGE = %s; END IF",
		table, found, len(columns), literal(message))
}

// RemoveOwnIndex drops the index if it belongs to the table. A conditional statement cannot do that
// concurrently, so it locks the table briefly, as dropping a column does.
func (dialect) RemoveOwnIndex(t *schema.Table, i *schema.Index) []string {
	return []string{doIf("EXISTS ("+selectIndex(t, i)+")", "DROP INDEX "+qualifiedIndex(t, i))}
}

// literals returns a comma-separated list of string literals.
func literals(texts []string) string {
	var all []string
	for _, text := range texts {
		all = append(all, literal(text))
	}
	return strings.Join(all, ", ")
}
