package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file detects a column that decides the state of jobs, but does not have its standard name.

// timeRole is a role that the state of a job depends on.
type timeRole struct {
	field string // of sqlq.Table
	role  engine.Role
	names *regexp.Regexp // the usual names of such a column
}

var timeRoles = []timeRole{
	{"RetryAfter", engine.RoleRetryAfter, regexp.MustCompile(`(?i)retry|due|run_?a|next|visible|available|schedul|not_?before`)},
	{"LockedUntil", engine.RoleLockedUntil, regexp.MustCompile(`(?i)(^|_)(lock|lease|claim|reserv)`)},
	{"ProcessedAt", engine.RoleProcessedAt, regexp.MustCompile(`(?i)(^|_)(processed|done|complet|finish|finali|handled|ack|consumed|ended)`)},
}

// checkTimeColumns looks for a time column without a role in a table that lacks one of timeRoles. It
// warns of such a column, and sets roleErr if there is evidence that the column has the missing role.
func (t *sqlBackend) checkTimeColumns(ctx context.Context, source string, columns []engine.Column) {
	all := roles(&t.table)
	known := slices.Collect(maps.Values(all))
	var warning error
	for _, r := range timeRoles {
		if _, asked := t.columnNames[r.field]; asked || *all[r.field] != "" {
			continue
		}
		for _, c := range columns {
			hasRole := slices.ContainsFunc(known, func(name *string) bool { return *name == c.Name })
			if hasRole || !t.fitsRole(c, r) {
				continue
			}
			unknown := usageErrorf("%s: column %q has no known role, so job states may be wrong; if it is the %s column, add -column %[3]s=%[4]s; if the table has none, add -column %[3]s=", source, c.Name, r.field, shellQuote(c.Name))
			switch {
			case t.roleErr != nil:
			case t.isIndexedAs(ctx, c.Name, r), r.names.MatchString(c.Name) && t.mayHaveValues(ctx, c.Name):
				t.roleErr = unknown
				warning = unknown
			case warning == nil:
				warning = unknown
			}
		}
	}
	if warning != nil && t.warn != nil {
		t.warn("warning: %v", warning)
	}
}

// fitsRole reports whether the type of a column allows the role.
func (t *sqlBackend) fitsRole(c engine.Column, r timeRole) bool {
	isTime := c.Kind == engine.KindTime || c.Kind == engine.KindInteger && t.db.Dialect.Name() == kindSQLite
	return isTime && !c.ReadOnly && (!c.NotNull || r.role == engine.RoleRetryAfter)
}

// isIndexedAs reports whether the column has an index that settle creates for the role.
func (t *sqlBackend) isIndexedAs(ctx context.Context, column string, r timeRole) bool {
	table := t.table
	*roles(&table)[r.field] = column
	l, err := t.db.Layout(ctx, t.db.DB, table, "")
	if err != nil {
		return false
	}
	for _, i := range l.Indexes() {
		if !slices.Contains(i.Columns, r.role) {
			continue
		}
		if there, _, err := t.db.Dialect.Indexed(ctx, t.db.DB, l, &i); there && err == nil {
			return true
		}
	}
	return false
}

// mayHaveValues returns false if the column is NULL in every row.
func (t *sqlBackend) mayHaveValues(ctx context.Context, column string) bool {
	d := t.db.Dialect
	query := fmt.Sprintf("SELECT 1 FROM %s WHERE %s IS NOT NULL", engine.QuotedName(d, t.table.Schema, t.table.Name), d.Quote(column))
	rows, err := t.db.DB.Query(ctx, d.First(query, 1))
	if err != nil {
		return true
	}
	found := rows.Next()
	return errors.Join(rows.Err(), rows.Close()) != nil || found
}
