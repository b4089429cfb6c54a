package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file inserts many rows with one statement.

// setRows keeps a statement below 999 parameters, the lowest limit that builds of SQLite have.
// Drivers also take quadratic time to bind parameters.
const setRows = 32

// SetRules implements schema.Dialect. An integer id without a DEFAULT clause is the rowid.
func (dialect) SetRules(ctx context.Context, db driver.Execer, l *schema.Layout) (schema.SetRules, error) {
	rules := schema.SetRules{Bytes: 1 << 20, Guard: "NOT EXISTS (SELECT 1 " + insertHooks(l) + ")", Shares: true}
	rows, err := db.Query(ctx, fmt.Sprintf("SELECT %s, %s, EXISTS (SELECT 1 FROM pragma_table_info(?1, nullif(?2, '')) WHERE name = ?3 COLLATE NOCASE AND pk = 1 AND dflt_value IS NULL)",
		rules.Guard, reroutes(l)), l.Name, l.Place(), l.ID)
	if err != nil {
		return rules, err
	}
	var keeps, rerouted, rowid bool
	if rows.Next() {
		err = rows.Scan(&keeps, &rerouted, &rowid)
	}
	if keeps {
		rules.Rows = setRows
	} else {
		rules.Limit = "each message needs its own INSERT, because a trigger or an ON CONFLICT clause could discard rows"
	}
	rules.IDs = rowid && strings.EqualFold(l.Column(schema.RoleID).Type, "INTEGER")
	if err := errors.Join(err, rows.Err(), rows.Close()); err != nil {
		return rules, err
	}
	if rerouted {
		rules.ChildInserts, err = rerouteCounter(ctx, db, l)
	}
	return rules, err
}

// CompileSet implements schema.Dialect.
func (dialect) CompileSet(l *schema.Layout, row *schema.Insertion, form schema.SetForm) *schema.Set {
	tuple, names := schema.ReplaceParams("("+strings.Join(row.Values, ", ")+")", func(string) string { return "?" })
	head := row.Head() + " SELECT * FROM (VALUES " + tuple
	tail := ") WHERE " + form.Guard
	if form.IDs {
		tail += " RETURNING " + l.Q(schema.RoleID)
	}
	text := func(n int) string { return head + strings.Repeat(", "+tuple, n-1) + tail }
	full := text(setRows)
	return &schema.Set{Names: names, Steps: func(rows schema.SetRows) []driver.Step {
		step := driver.Step{SQL: full, Args: make([]any, 0, rows.Len*len(names))}
		if rows.Len != setRows {
			step.SQL = text(rows.Len)
		}
		for row := range rows.Len {
			for param := range names {
				step.Args = append(step.Args, rows.Value(row, param))
			}
		}
		if !form.IDs {
			step.Touched = rows.ReportCount
			return []driver.Step{step}
		}
		step.Rows = func(found driver.Rows) error {
			ids, err := rows.ScanIDs(found)
			slices.SortFunc(ids, schema.CompareIDs) // rowids ascend, but RETURNING promises no order
			rows.ReportIDs(ids)
			return err
		}
		return []driver.Step{step}
	}}
}
