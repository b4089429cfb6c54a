package sqlite

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Fragility implements schema.Dialect. A failed statement does not abort the transaction, unless a
// trigger or a conflict clause of the table says so.
func (dialect) Fragility(ctx context.Context, db driver.Execer, l *schema.Layout) (schema.Fragility, error) {
	rows, err := db.Query(ctx, "SELECT count(*) "+insertHooks(l))
	if err != nil {
		return schema.Fragile, err
	}
	found := 0
	if rows.Next() {
		err = rows.Scan(&found)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || found > 0 {
		return schema.Fragile, err
	}
	return schema.Sturdy, nil
}

// insertHooks returns the FROM and WHERE clauses that find the table's possible INSERT triggers and
// conflict clauses. The catalog does not list the event of a trigger, but its text names it.
func insertHooks(l *schema.Layout) string {
	return fmt.Sprintf("FROM %s WHERE tbl_name = %s COLLATE NOCASE AND (type = 'trigger' AND sql LIKE '%%insert%%' OR type = 'table' AND sql LIKE '%%conflict%%')",
		masterOf(l), literal(l.Name))
}

// Missing implements schema.Dialect.
func (dialect) Missing(l *schema.Layout) string { return "SELECT 1 WHERE NOT " + reroutes(l) }

// reroutes returns the condition that a trigger of the table can both write a row and ignore its own.
func reroutes(l *schema.Layout) string {
	return "EXISTS (SELECT 1 " + insertHooks(l) + " AND sql LIKE '%raise%ignore%' AND (sql LIKE '%into%' OR sql LIKE '%update%set%'))"
}

// masterOf returns the catalog table of the schema of l.
func masterOf(l *schema.Layout) string {
	if l.Schema == "" {
		return "sqlite_master"
	}
	return quote(l.Schema) + ".sqlite_master"
}
