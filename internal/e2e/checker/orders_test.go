package checker

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// This file has the operations that only orders get: their failed children are revived. It also deletes some
// orders and chats.

func (o *flowOperator) newOrder() flowJob {
	order := o.newFlow()
	order.Shipping = shipping(1 + o.random.IntN(kindsOfShipping))
	order.Failures = pick(o.random, 0, 1, 1, 2)
	if order.Shipping == inTriedStep {
		order.Failures = pick(o.random, 0, shipAttempts-1, shipAttempts, shipAttempts)
	}
	return order
}

// orders returns the orders that have not been deleted.
func (o *flowOperator) orders() []flowJob {
	return slices.DeleteFunc(slices.Clone(o.all), func(j flowJob) bool { return !j.isOrder() || slices.Contains(o.erased, j) })
}

// reviveShipments tries to redrive or resume each failed descendant of an order with the given odds, whatever the order
// has done since.
func (o *flowOperator) reviveShipments(oneIn int) {
	ctx := o.t.Context()
	table := o.table()
	table.GroupValue = childQueue
	children := o.db.queue(table)
	for _, order := range o.orders() {
		for _, j := range []flowJob{order.part(leafPart), order.part(middlePart)} {
			revives, resumes := o.chance(oneIn), o.chance(2)
			// A grandchild that ships before the refund leaves its parent dead, so the order cannot know of
			// the shipment.
			isHidden := j.Part == leafPart && j.Shipping == inGrandchild
			if !revives || o.idOf(j) == "" || isHidden && !o.isRefunded(order) {
				continue
			}
			info, err := children.Get(ctx, o.idOf(j))
			require.NoError(o.t, err, "job %v", j)
			if info.Final != sqlq.FinalDead && info.Final != sqlq.FinalDropped {
				continue
			}
			o.journal.Record(history.Event{Kind: history.Info, Note: "trying to revive " + j.String()})
			if resumes {
				err = children.Resume(ctx, info.ID)
			} else {
				_, err = deadletter.Redrive(ctx, children.DeadLetters(childQueue+".dead"), deadletter.Filter{IDs: []string{info.ID}}, deadletter.Options{})
			}
			if !errors.Is(err, sqlq.ErrNotResumable) {
				require.NoError(o.t, err, "job %v", j)
			}
		}
	}
}

func (o *flowOperator) isRefunded(order flowJob) bool {
	subject := order.String()
	return slices.ContainsFunc(o.history.Events, func(e history.Event) bool { return e.Kind == history.OrderRefunded && e.Subject == subject })
}

// eraseAny deletes an order or a chat in any state, as soon as none of its jobs is running.
func (o *flowOperator) eraseAny() {
	candidates := slices.DeleteFunc(slices.Clone(o.all), func(j flowJob) bool { return !j.isOrder() && !j.isChat() || slices.Contains(o.erased, j) })
	if len(candidates) == 0 {
		return
	}
	root := pick(o.random, candidates...)
	var err error
	o.awaitProgress(func() bool {
		_, err = o.queue.DeleteJobs(o.t.Context(), sqlq.JobFilter{RowID: o.ids[root]})
		return !errors.Is(err, sqlq.ErrInFlight)
	})
	require.NoError(o.t, err, "deleting workflow %v", root)
	o.erased = append(o.erased, root)
	o.open = slices.DeleteFunc(o.open, func(j flowJob) bool { return j == root })
	o.recordRemains(root)
}

// finishOrders gives every failed shipment a last chance to follow its refund. It then searches again for the deleted
// orders, whose data a late write could have restored.
func (o *flowOperator) finishOrders() {
	o.reviveShipments(1)
	query := fmt.Sprintf("SELECT count(*) FROM %s WHERE queue = '%s' AND processed_at IS NULL", o.table().Name, childQueue)
	o.awaitProgress(func() bool { return sqltest.One[int64](o.t, o.db.Database(), query) == 0 })
	o.recordRemains(o.erased...)
}

// recordItems records the writes of an order that has succeeded. counts has those of all workflows, by their numbers.
func (o *flowOperator) recordItems(order flowJob, counts map[int]int) {
	for item := range orderItems {
		if isTransactional(item) {
			o.journal.Record(history.Event{Kind: history.FlowWrite, Subject: fmt.Sprint("item ", item, " of ", order), Count: counts[order.itemNumber(item)]})
		}
	}
}

// recordRemains searches every column of every table for the keys of deleted orders.
func (o *flowOperator) recordRemains(orders ...flowJob) {
	schema := "DATABASE()"
	if o.Config.has(onPostgres) {
		schema = "current_schema()"
	}
	contents := map[string][]string{}
	for _, table := range o.readRows("SELECT concat(table_name, ' ', count(*)) FROM information_schema.columns WHERE table_schema = "+schema+" GROUP BY table_name", 1) {
		var name string
		var columns int
		_, err := fmt.Sscan(table, &name, &columns)
		require.NoError(o.t, err)
		contents[name] = o.readRows("SELECT * FROM "+name, columns)
	}
	require.Contains(o.t, strings.Join(contents[o.table().Name], ""), o.all[0].key(), "the search must find a workflow that exists")
	for _, order := range orders {
		e := history.Event{Kind: history.FlowErased, Subject: order.String()}
		for _, name := range slices.Sorted(maps.Keys(contents)) {
			for _, row := range contents[name] {
				if strings.Contains(row, order.key()) {
					e.Count++
					e.Note += fmt.Sprintf("%s: %.200s; ", name, row)
				}
			}
		}
		o.journal.Record(e)
	}
}

// readRows returns each row of a query as one text.
func (o *flowOperator) readRows(query string, columns int) (texts []string) {
	rows, err := o.db.Database().DB.Query(o.t.Context(), query)
	require.NoError(o.t, err)
	values := make([]any, columns)
	targets := make([]any, columns)
	for i := range values {
		targets[i] = &values[i]
	}
	for err == nil && rows.Next() {
		err = rows.Scan(targets...)
		texts = append(texts, fmt.Sprintf(strings.Repeat("%s ", columns), values...))
	}
	require.NoError(o.t, errors.Join(err, rows.Err(), rows.Close()), query)
	return texts
}
