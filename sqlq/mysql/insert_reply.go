package mysql

import (
	"slices"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file takes new ids from the server's reply to an INSERT, where a query for them would cost a round trip.

// ReadsReplies implements schema.ReplyInserter.
func (dialect) ReadsReplies(ex engine.Execer) bool {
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
func (d dialect) CompileReplySet(l *engine.Layout, row *engine.Insertion) *engine.Set {
	one := d.CompileSet(l, row, engine.SetForm{})
	if !d.ReturnsID(l.Column(engine.RoleID)) {
		return one
	}
	several := d.CompileSet(l, clearingInsertID(row), engine.SetForm{})
	return &engine.Set{Names: one.Names, Steps: func(rows engine.SetRows) []engine.Step {
		if rows.Len > 1 {
			read := func(found engine.Rows) error { return readSetIDs(found, rows) }
			return append(several.Steps(rows), engine.Step{SQL: selectSetIDs, Rows: read})
		}
		steps := one.Steps(rows)
		steps[0].InsertID = func(id uint64) { rows.Report(0, engine.OnceDone, idValue(id)) }
		return steps
	}}
}

// clearingInsertID returns an insertion that also resets LAST_INSERT_ID, in case it generates no id.
func clearingInsertID(row *engine.Insertion) *engine.Insertion {
	clearing := *row
	clearing.Values = slices.Clone(row.Values)
	if len(row.Values) > 0 {
		clearing.Values[0] = "IF(LAST_INSERT_ID(0), NULL, " + row.Values[0] + ")"
	}
	return &clearing
}
