package triage

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// leftovers returns an item for each of the queues that has completed jobs, but no live worker. Only the
// workers of a queue apply its retention, so the jobs of a renamed or removed queue would stay indefinitely.
func leftovers(ctx context.Context, queues map[string]sqlq.Browser, f control.Fleet) (all []control.Attention, err error) {
	type table struct {
		finder action.CompletedFinder
		names  map[string]string // the control names, by group
	}
	tables := make(map[string]table)
	for name, q := range queues {
		if q == nil || Health(f, name).Processes > 0 {
			continue
		}
		finder, ok := action.ReaderOf(q).(action.CompletedFinder)
		if !ok {
			continue
		}
		key := q.WithQueue("").Name() + control.NameOf(q.WithQueue(""))
		if tables[key].names == nil {
			tables[key] = table{finder, make(map[string]string)}
		}
		tables[key].names[q.Table().GroupValue] = name
	}
	for _, t := range tables {
		groups, failed := t.finder.WithCompleted(ctx, slices.Collect(maps.Keys(t.names)))
		err = cmp.Or(err, failed)
		for _, group := range groups {
			all = append(all, control.Attention{
				Kind: symptom.Leftover, Queue: t.names[group],
				Text: "No live worker reports this queue, and only its workers apply KeepCompleted. If the queue was renamed or removed, delete its completed jobs.",
			})
		}
	}
	slices.SortFunc(all, func(a, b control.Attention) int { return cmp.Compare(a.Queue, b.Queue) })
	return all, err
}

// awaitsWorkers reports whether a is about the leftovers of a queue that has a backlog too. Such a queue
// needs workers, which will apply its retention.
func awaitsWorkers(a control.Attention, all []control.Attention) bool {
	return a.Kind == symptom.Leftover && slices.ContainsFunc(all, func(other control.Attention) bool {
		return other.Kind == symptom.NoWorkers && other.Queue == a.Queue
	})
}
