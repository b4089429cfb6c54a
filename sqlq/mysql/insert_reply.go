package mysql

import (
	"slices"

	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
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

// readIncrement precedes an INSERT of several rows, whose reply has only the first id.
const readIncrement = "SELECT @@auto_increment_increment;\n"

// CompileReplySet implements schema.ReplyInserter. The first value also clears LAST_INSERT_ID. Otherwise the
// reply could repeat an earlier id, once the table has gained a trigger that sets ids.
func (d dialect) CompileReplySet(l *engine.Layout, row *engine.Insertion) *engine.Set {
	clearing := *row
	clearing.Values = slices.Clone(row.Values)
	if len(row.Values) > 0 {
		clearing.Values[0] = "IF(LAST_INSERT_ID(0), NULL, " + row.Values[0] + ")"
	}
	set := d.CompileSet(l, &clearing, engine.SetForm{})
	if !d.ReturnsID(l.Column(engine.RoleID)) {
		return set
	}
	return &engine.Set{Names: set.Names, Steps: func(rows engine.SetRows) []engine.Step {
		steps := set.Steps(rows)
		insert := &steps[0]
		var increment uint64
		if rows.Len > 1 {
			insert.SQL = readIncrement + insert.SQL
			insert.Rows = func(found engine.Rows) error { return driver.ScanOne(found, &increment) }
		}
		insert.InsertID = func(first uint64) { reportSetIDs(rows, first, increment) }
		return steps
	}}
}
