package sqlite

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the indexes, constraints and triggers that involve a column.

// definitionsOf returns the SQL that created the table, its indexes or its triggers. kind is their type
// in the catalog.
func definitionsOf(ctx context.Context, ex driver.Execer, l *schema.Layout, kind string) (all []string, err error) {
	rows, err := ex.Query(ctx, "SELECT sql FROM "+masterOf(l)+" WHERE type = ?1 AND tbl_name = ?2 COLLATE NOCASE AND sql IS NOT NULL", kind, l.Name)
	if err != nil {
		return nil, err
	}
	for err == nil && rows.Next() {
		var ddl string
		err = rows.Scan(&ddl)
		all = append(all, ddl)
	}
	return all, errors.Join(err, rows.Err(), rows.Close())
}

// HasIndexOn reports whether one index involves all the columns.
func (dialect) HasIndexOn(ctx context.Context, ex driver.Execer, l *schema.Layout, columns ...string) (bool, error) {
	indexes, err := definitionsOf(ctx, ex, l, "index")
	return slices.ContainsFunc(indexes, func(ddl string) bool {
		return !slices.ContainsFunc(columns, func(name string) bool { return !mentions(ddl, name) })
	}), err
}

// HasPurgeIndex reports whether the table has the index that CreateTable adds for the column.
func (dialect) HasPurgeIndex(ctx context.Context, ex driver.Execer, l *schema.Layout, column string) (bool, error) {
	indexes, err := definitionsOf(ctx, ex, l, "index")
	unquote := strings.NewReplacer("`", "", `"`, "")
	return slices.ContainsFunc(indexes, func(ddl string) bool {
		return mentions(ddl, l.Name+"_processed") && strings.HasSuffix(unquote.Replace(ddl), " WHERE "+column+" IS NOT NULL")
	}), err
}

// RestrictsUpdate reports whether a constraint or a trigger may reject an update of the column.
func (dialect) RestrictsUpdate(ctx context.Context, ex driver.Execer, l *schema.Layout, column string) (bool, error) {
	table, err := definitionsOf(ctx, ex, l, "table")
	if err != nil {
		return false, err
	}
	if slices.ContainsFunc(parseChecks(strings.Join(table, "")), func(c schema.Check) bool { return mentions(c.Condition, column) && !c.OnlyValidatesJSON() }) {
		return true, nil
	}
	triggers, err := definitionsOf(ctx, ex, l, "trigger")
	return slices.ContainsFunc(triggers, func(ddl string) bool {
		return mentions(ddl, "update") && mentions(ddl, "raise") && mentions(ddl, column)
	}), err
}
