package mysql

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps migrations away from the application's tables.

// Guard fails if the table exists and lacks one of the columns. Only a stored program can raise an
// error conditionally, so it assigns the message to a variable, which rejects and reports it. The empty
// value changes nothing.
func (dialect) Guard(t *schema.Table, columns []string, message string) string {
	found := fmt.Sprintf("SELECT SUM(COLUMN_NAME IN (%s)) FROM %s", literals(columns), catalogRows(t, "COLUMNS"))
	return fmt.Sprintf("SET SESSION optimizer_switch = IF((%s) < %d, %s, '')", found, len(columns), literal(message))
}

// CreateGuarded makes the mark the table's comment.
func (d dialect) CreateGuarded(t *schema.Table, create string, columns []string, message string) []string {
	return []string{create + " COMMENT=" + literal(t.CreationMark()), d.Guard(t, columns, message)}
}

// DropGuarded runs Guard, and drops the table if it has its mark.
func (d dialect) DropGuarded(t *schema.Table, columns []string, message string) []string {
	marked := listed(t, "TABLES", "TABLE_COMMENT = "+literal(t.CreationMark()))
	drop := "DROP TABLE " + schema.QuotedName(d, t.Schema, t.Name)
	return append([]string{d.Guard(t, columns, message)}, either(marked, drop, doNothing)...)
}

// literals returns a comma-separated list of string literals.
func literals(texts []string) string {
	var all []string
	for _, text := range texts {
		all = append(all, literal(text))
	}
	return strings.Join(all, ", ")
}
