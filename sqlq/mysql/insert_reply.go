package mysql

import (
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file takes new ids from the server's reply to an INSERT, where a query for them would cost a round trip.

// ReadsReplies implements schema.ReplyInserter.
func (dialect) ReadsReplies(ex driver.Execer) bool {
	switch ex := ex.(type) {
	case userTx:
		return true
	case *pool:
		return ex.wrapped
	}
	return false
}

// CompileReplySet implements schema.ReplyInserter. Several rows still need a query: their reply has no
// increment, and has the last id instead of the first if the table has gained a trigger that sets ids.
func (d dialect) CompileReplySet(l *schema.Layout, row *schema.Insertion) *schema.Set {
	one := d.CompileSet(l, row, schema.SetForm{})
	if !d.ReturnsID(l.Column(schema.RoleID)) {
		return one
	}
	several := d.CompileSet(l, clearingInsertID(row), schema.SetForm{})
	return &schema.Set{Names: one.Names, Steps: func(rows schema.SetRows) []driver.Step {
		if rows.Len > 1 {
			read := func(found driver.Rows) error { return readSetIDs(found, rows) }
			return append(several.Steps(rows), driver.Step{SQL: selectSetIDs, Rows: read})
		}
		steps := one.Steps(rows)
		steps[0].InsertID = func(id uint64) { rows.Report(0, schema.OnceDone, idValue(id)) }
		return steps
	}}
}

// clearingInsertID returns an insertion that also resets LAST_INSERT_ID, in case it generates no id.
func clearingInsertID(row *schema.Insertion) *schema.Insertion {
	clearing := *row
	clearing.Values = slices.Clone(row.Values)
	if len(row.Values) > 0 {
		clearing.Values[0] = "IF(LAST_INSERT_ID(0), NULL, " + row.Values[0] + ")"
	}
	return &clearing
}
