// Package schema describes queue tables and generates their SQL. It owns the roles of columns, the
// [Dialect] interface, the validation of tables and values, and the standard tables with their
// migrations. It queries the database to inspect a table, but runs no consumer and holds no rows.
//
// A table passes through three stages:
//
//  1. [Table] is the configuration, which maps roles to column names (table.go).
//  2. [Layout] adds the column types that the database reports (layout.go, checks.go).
//  3. [Statements] is the compiled SQL for one claim form (statements.go, forms.go, params.go).
//
// To add a column, start in table.go and migrations.go. To add a database, start in dialect.go.
//
// The package may import settle, sqlq and driver. It must not import consume or engine.
//
// The package uses these terms:
//
//   - A line is the rows of one key in a FIFO queue. The line index orders them.
//   - The mark of a row is the prefix "[waiting for attempt N]" in its Cause column. It shows that a
//     FIFO row is waiting for a retry, and is not running (in_place.go).
//   - The mark of a column is the comment that a resumable migration puts on a column that it adds
//     (migrations_changes.go).
package schema
