package control

import (
	"context"
	"maps"
	"slices"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
)

// This file records the queues of a table that an app only enqueues to.

// declaredParent has a row with the action.Declared of each such queue.
const declaredParent = "declared"

var declareTask = outage.Task{
	Name: "recording the queues of EnqueueOnly", Effect: "an action across queues skips those that have never had a consumer", Once: true,
}

// declare records some queues, unless they are recorded already. It logs its error.
func (c *Control) declare(ctx context.Context, queues []sqlq.Browser) error {
	if c.invalid != nil || c.reports.disabled {
		return nil
	}
	missing := make(map[string][]any)
	snap, err := c.store.read(ctx, declaredParent)
	for _, q := range queues {
		t := q.Table()
		if id := digest(NameOf(q)); snap.rows[id].revision == 0 {
			missing[id] = []any{declaredParent, id, newRevision(), int64(0), encodeASCII(action.Declared{Schema: t.Schema, Table: t.Name, Group: t.GroupValue})}
		}
	}
	var rows [][]any
	for _, id := range slices.Sorted(maps.Keys(missing)) {
		rows = append(rows, missing[id])
	}
	var ref string
	if err == nil {
		ref, err = c.store.ref(ctx)
	}
	if err == nil {
		err = c.store.InsertMissing(ctx, ref, columns, 2, rows)
	}
	c.declareCheck.Record(context.WithoutCancel(ctx), c.logger, declareTask, err)
	return err
}
