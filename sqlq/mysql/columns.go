package mysql

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the indexes, constraints, triggers and privileges that involve a column.

// HasIndexOn reports whether one index has all the columns. Every index implies the primary key.
func (dialect) HasIndexOn(ctx context.Context, ex driver.Execer, l *schema.Layout, columns ...string) (bool, error) {
	all, err := indexesOf(ctx, ex, l.Place(), l.Name)
	var primary []foundColumn
	if len(all) > 0 && all[0].name == "PRIMARY" {
		primary = all[0].columns
	}
	return slices.ContainsFunc(all, func(x foundIndex) bool {
		has := slices.Concat(x.columns, primary)
		for _, name := range columns {
			if !slices.ContainsFunc(has, func(c foundColumn) bool { return c.name == name }) {
				return false
			}
		}
		return true
	}), err
}

// HasPurgeIndex returns false. CreateTable adds no index to an existing table, and an index without a
// condition may be the application's own.
func (dialect) HasPurgeIndex(context.Context, driver.Execer, *schema.Layout, string) (bool, error) {
	return false, nil
}

// restrictedSQL returns a row if the user may not update a column, or if a trigger that signals errors
// refers to it.
const restrictedSQL = `SELECT 1 FROM information_schema.COLUMNS
	WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND COLUMN_NAME = ? AND PRIVILEGES NOT LIKE '%update%'
	UNION ALL SELECT 1 FROM information_schema.TRIGGERS
	WHERE EVENT_OBJECT_SCHEMA = COALESCE(?, DATABASE()) AND EVENT_OBJECT_TABLE = ? AND EVENT_MANIPULATION = 'UPDATE'
		AND LOWER(ACTION_STATEMENT) LIKE '%signal%' AND LOCATE(?, LOWER(ACTION_STATEMENT)) > 0`

// RestrictsUpdate reports whether the server may reject an update of the column. It misses the triggers
// and constraints that the account may not see.
func (dialect) RestrictsUpdate(ctx context.Context, ex driver.Execer, l *schema.Layout, column string) (bool, error) {
	var home any
	if l.Place() != "" {
		home = l.Place()
	}
	rows, err := ex.Query(ctx, restrictedSQL, home, l.Name, column, home, l.Name, column)
	if err != nil {
		return false, err
	}
	found := rows.Next()
	if err := errors.Join(rows.Err(), rows.Close()); found || err != nil {
		return found, err
	}
	text, err := showCreateTable(ctx, ex, l.Place(), l.Name)
	if denied(err) {
		return false, nil
	}
	return slices.ContainsFunc(parseChecks(text), func(c schema.Check) bool { return slices.Contains(c.Columns, column) && !c.OnlyValidatesJSON() }), err
}
