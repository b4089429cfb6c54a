package control

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
)

// This file records the groups that consumers fill, so that other processes do not count those as queues.

// usesParent has a row for each queue of a table whose action.Use is not the usual one.
const usesParent = "uses"

// useRegistry lets the app, the web UI and the command reach the records of groups.
type useRegistry = action.Registry

var useTask = outage.Task{
	Name: "recording a queue's dead-letter group", Effect: "other processes may count its rows as waiting jobs", Once: true,
}

func (c *Control) newRegistry() useRegistry {
	return action.NewRegistry(action.RegistryStore{
		Uses: readerOf[action.Use](c, usesParent), Declared: readerOf[action.Declared](c, declaredParent), Declare: c.declare,
	})
}

// readerOf returns a function that reads the valid documents of a parent.
func readerOf[T any](c *Control, parent string) func(context.Context) ([]T, error) {
	return func(ctx context.Context) (all []T, err error) {
		snap, err := c.store.read(ctx, parent)
		for _, r := range snap.rows {
			var document T
			if json.Unmarshal([]byte(r.state), &document) == nil {
				all = append(all, document)
			}
		}
		return all, err
	}
}

// encodedUse returns the state of a queue's row, which is empty if it needs none. ok is false unless the
// queue is a group of a table.
func (r *registration) encodedUse() (state string, ok bool) {
	sub, ok := r.member.Subscription.(*settle.Subscription)
	if !ok {
		return "", false
	}
	q, ok := sub.Source().(sqlq.Browser)
	if !ok || q.Table().Group == "" {
		return "", false
	}
	use := action.Use{Queue: r.member.Queue, MovesRows: action.MovesRows(q.Table())}
	if dead := sub.DeadLetter(); dead != q.Table().GroupValue+".dead" && !strings.HasPrefix(dead, tableprefix.DeadLetter) {
		use.DeadLetter = dead
	}
	if use.DeadLetter == "" && !use.MovesRows {
		return "", true
	}
	return encodeASCII(use), true
}

// recordUses makes the rows of some queues match their consumers. It only logs an error, because consuming
// does not need the rows.
func (c *Control) recordUses(ctx context.Context, batch []*registration) {
	wanted := make(map[string]string)
	for _, r := range batch {
		if state, ok := r.encodedUse(); ok {
			wanted[digest(r.member.Queue)] = state
		}
	}
	if len(wanted) == 0 || c.reports.disabled {
		return
	}
	snap, err := c.store.read(ctx, usesParent, slices.Sorted(maps.Keys(wanted))...)
	var changes []*change
	for id, state := range wanted {
		if row := snap.rows[id]; row.state != state {
			changes = append(changes, &change{parent: usesParent, id: id, from: row.revision, state: state})
		}
	}
	if err == nil && len(changes) > 0 {
		err = c.store.swap(ctx, changes)
	}
	c.useCheck.Record(ctx, c.logger, useTask, err)
}
