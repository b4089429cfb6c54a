package engine

import (
	"cmp"
	"context"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file connects the messages that have unique keys to their [insert.Plan].

// newKeyRow returns the planner's view of a message with a unique key.
func newKeyRow(o *outgoing) *insert.Row {
	u := o.Unique
	r := &insert.Row{Group: cmp.Or(u.Group, o.Group), Key: u.Key, HoldID: u.ID, NoLookup: o.named || u.Kept, Reserves: u.Kept}
	switch {
	case u.HoldFor > 0:
		r.Kind = insert.Timed
	case u.Replace:
		r.Kind = insert.Replacing
	case u.Waiting:
		r.Kind = insert.Waiting
	}
	return r
}

func hasKey(o outgoing) bool { return o.key != nil }

// planKeys plans rows with the holders that it finds on ex. inTx reports that ex is the application's transaction.
// A single message needs no plan unless it is kept, and nor do messages without a key.
func (q *Queue) planKeys(ctx context.Context, ex Execer, inTx bool, in *inserts, rows []outgoing) (*database.KeyPlan, error) {
	if len(rows) == 1 && !isKept(rows[0]) || !slices.ContainsFunc(rows, hasKey) {
		return nil, nil
	}
	var keys []*insert.Row
	later := make(map[string]bool) // by Message.Key
	for i := len(rows) - 1; i >= 0; i-- {
		if o := &rows[i]; o.key != nil {
			o.key.Ordered = later[o.message.Key]
			keys = append(keys, o.key)
		}
		later[rows[i].message.Key] = rows[i].message.Key != ""
	}
	slices.Reverse(keys)
	plan, err := database.PlanKeys(ctx, database.KeyTable{
		Operation: q.inserting(ctx), Layout: in.layout, Ex: ex, Waiting: in.waiting.holders, Pinned: in.guards.Pinned, Hold: in.holdRow,
		Rules: in.rules, InTx: inTx, Fragile: in.fragility == schema.Fragile,
	}, keys)
	for i := range rows {
		if o := &rows[i]; o.key != nil {
			absent, superseded := plan.Hints(o.key)
			o.Unique.Absent = absent
			o.Unique.Superseded = cmp.Or(superseded, o.Unique.Superseded)
		}
	}
	return plan, err
}

// arrange returns the rows that the plan sends, in its order, and the duplicates with their results.
func arrange(p *database.KeyPlan, rows []outgoing) (send, duplicates []outgoing) {
	if p == nil {
		return rows, nil
	}
	sortByPosition(rows)
	send, duplicates = insert.Arrange(p.Plan, rows, func(o *outgoing) *insert.Row { return o.key })
	for i := range duplicates {
		o := &duplicates[i]
		o.found, o.rowID = schema.OnceThere, nil
		if o.key.Kind != insert.Timed { // the id of a hold is not that of a message
			o.rowID = o.key.Holder
		}
	}
	return send, duplicates
}

func sortByPosition(rows []outgoing) {
	slices.SortFunc(rows, func(a, b outgoing) int { return a.position - b.position })
}

// forgetHolders gives rows statements of their own after a set has failed in the caller's transaction,
// which a changed holder may have caused. It reports whether that changes any row.
func forgetHolders(rows []outgoing) (changed bool) {
	for i := range rows {
		changed = rows[i].key.Forget() || changed
	}
	sortByPosition(rows)
	return changed
}

// commit is the [sendFunc] that has a transaction of its own.
func (q *Queue) commit(ctx context.Context, in *inserts, rows []outgoing) error {
	if slices.ContainsFunc(rows, isKept) {
		return q.commitKept(ctx, in, rows)
	}
	plan, _ := q.planKeys(ctx, database.Primary(q.db), false, in, rows) // Finish logs the error
	err := q.commitRows(ctx, in, plan, q.withoutDuplicates(ctx, in, plan, rows))
	plan.Finish(func() bool { return err == nil && allStored(rows) })
	return err
}

// withoutDuplicates reports the duplicates that a plan has found outside a transaction, and returns the other rows.
func (q *Queue) withoutDuplicates(ctx context.Context, in *inserts, plan *database.KeyPlan, rows []outgoing) []outgoing {
	rows, duplicates := arrange(plan, rows)
	q.reportResults(ctx, q.db.DB, in, duplicates)
	return rows
}
