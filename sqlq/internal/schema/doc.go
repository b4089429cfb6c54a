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
package schema
