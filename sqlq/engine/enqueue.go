package engine

import (
	"context"
	"database/sql"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file publishes messages and reports their row ids.

var _ sqlq.Enqueuer = (*Queue)(nil)

// Enqueue is like [Queue.Publish], but also returns one receipt per message, in the same order. A
// receipt has the row id that [Queue.Get] and [Queue.Cancel] take, and reports whether the message
// was a duplicate. The receipts are valid even when Enqueue returns an error.
//
// Reading the id needs the SELECT privilege on the ID column.
func (q *Queue) Enqueue(ctx context.Context, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	receipts := make([]sqlq.Receipt, len(msgs))
	return receipts, q.publish(ctx, q.db.DB, msgs, wantedIDs{receipts: receipts}, q.commit)
}

// EnqueueIn is like [Queue.Enqueue], but inserts the messages in the caller's transaction. See
// [Queue.PublishIn] for its errors.
func (q *Queue) EnqueueIn(ctx context.Context, tx Execer, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	receipts := make([]sqlq.Receipt, len(msgs))
	return receipts, q.publishIn(ctx, tx, msgs, wantedIDs{receipts: receipts})
}

// returning are the statements of [inserts] in the form that returns ids.
type returning struct {
	plain [2][2][]*schema.Statement
	once  *uniqueInserts
}

func newReturning(in *inserts) (all *returning, err error) {
	l := in.layout
	d := schema.DialectOf(l)
	all = &returning{}
	for i, withID := range []bool{false, true} {
		for j, expires := range []bool{false, true} {
			if all.plain[i][j], err = schema.CompileAll(l, d.RowReturning(l, newInsertion(l, withID, expires))); err != nil {
				return nil, err
			}
		}
	}
	all.once, err = compileUniqueInserts(in, d.OnceReturning)
	return all, err
}

// wantedIDs says where a publish reports the ids of its rows. The zero value reports none.
type wantedIDs struct {
	receipts []sqlq.Receipt // nil, or one for each message
	// optional leaves the receipts empty if the database hides its ids. Otherwise settle generates the ids
	// of such a table, in place of the column's default.
	optional bool
}

// hidesIDs reports whether the database generates ids that it cannot report.
func hidesIDs(l *schema.Layout) bool {
	c := l.Column(schema.RoleID)
	return !c.ReadOnly && c.Kind != schema.KindInteger && !schema.DialectOf(l).ReturnsID(c)
}

// identifyRow gives a row an id if the database would hide it.
func identifyRow(l *schema.Layout, v *schema.Values) {
	if v.ID != nil || !hidesIDs(l) {
		return
	}
	if id, err := l.Column(schema.RoleID).NewID(); err == nil && l.Misfit(schema.RoleID, id) == nil {
		v.ID = id
	}
}

// returned adds the steps that insert a message and read its id.
func (o *outgoing) returned(in *inserts, steps []Step) []Step {
	all, _ := in.returning() // insert has checked the error
	texts := all.plain[index(o.ID != nil)][index(o.Expires != nil)]
	o.found = schema.OnceDone
	o.rowID = nil
	d, replies := schema.DialectOf(in.layout).(schema.IDReplier)
	switch {
	case replies && !in.rules.IDs && o.Unique == nil && o.ID == nil: // a trigger may set the id
		st := in.plain[0][index(o.Expires != nil)]
		return append(steps, d.StepsWithID(Step{SQL: st.SQL, Args: st.Args(&o.Values)}, func(id any) { o.rowID = id })...)
	case o.Unique != nil:
		texts = all.once.of(o)
		o.found = schema.OnceUnseen
	case in.lacks:
		o.found = schema.OnceKeptOut
	}
	for _, st := range texts {
		steps = append(steps, Step{SQL: st.SQL, Args: st.Args(&o.Values), Rows: o.readID})
	}
	return steps
}

func (o *outgoing) readID(rows Rows) error {
	for rows.Next() {
		var found sql.NullInt64
		var id any
		if err := rows.Scan(&found, &id); err != nil {
			return err
		}
		if found.Valid {
			o.found = int(found.Int64)
		}
		if id != nil {
			o.rowID = id
		}
	}
	return nil
}

// acknowledge fills in the receipt of a message that is in the table, or whose key is.
func (o *outgoing) acknowledge() {
	if o.receipt == nil {
		return
	}
	*o.receipt = sqlq.Receipt{Duplicate: o.found == schema.OnceThere}
	switch {
	case o.rowID != nil: // a trigger may have replaced o.ID
		o.receipt.ID = schema.IDText(o.rowID)
	case o.found == schema.OnceDone && o.ID != nil:
		o.receipt.ID = schema.IDText(o.ID)
	}
}
