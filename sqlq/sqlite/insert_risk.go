package sqlite

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/engine"
)

// Fragility implements engine.Dialect. A failed statement does not abort the transaction, unless a
// trigger or a conflict clause of the table says so.
func (dialect) Fragility(ctx context.Context, db engine.Execer, l *engine.Layout) (engine.Fragility, error) {
	rows, err := db.Query(ctx, "SELECT count(*) "+insertHooks(l))
	if err != nil {
		return engine.Fragile, err
	}
	found := 0
	if rows.Next() {
		err = rows.Scan(&found)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || found > 0 {
		return engine.Fragile, err
	}
	return engine.Sturdy, nil
}

// insertHooks returns the FROM and WHERE clauses that find the table's triggers and possible
// conflict clauses. The catalog does not list the events of a trigger, so each one counts.
func insertHooks(l *engine.Layout) string {
	return fmt.Sprintf("FROM %s WHERE tbl_name = %s COLLATE NOCASE AND (type = 'trigger' OR type = 'table' AND sql LIKE '%%conflict%%')",
		masterOf(l), literal(l.Name))
}

// masterOf returns the catalog table of the schema of l.
func masterOf(l *engine.Layout) string {
	if l.Schema == "" {
		return "sqlite_master"
	}
	return quote(l.Schema) + ".sqlite_master"
}
