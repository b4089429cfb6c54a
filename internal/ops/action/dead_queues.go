package action

import (
	"cmp"
	"context"
	"slices"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

// This file opens the dead letters of a Table as dead-letter queues.

// DeadQueue is the dead letters of a table that are in one group, or of one queue in a dead-letter table.
type DeadQueue struct {
	deadletter.Queue
	Listed string // the name under which they are counted; see [Table.NameOf]
	Group  string // the group, or the dead-letter table as in Options.DeadLetter
}

// DeadQueues returns the dead-letter queues that a list of the table covers, sorted by name, and the groups
// that it leaves out.
func (t *Table) DeadQueues(ctx context.Context) (all []DeadQueue, skipped []Skip, err error) {
	all = t.deadTables()
	if t.reader() == nil {
		return all, nil, nil
	}
	f := t.filter()
	f.State = sqlq.JobDead
	groups, err := t.reader().Survey(ctx, f)
	if err != nil {
		return nil, nil, err
	}
	for _, g := range groups {
		queue := t.Groups.QueueOf(g.Name)
		rows := deadRows{Queue: t.deadLetters(queue, g.Name)}
		switch scope := f.Scope(g.Name, sqlq.JobDead); {
		case scope.Skipped&g.Rows != NoRows:
			skipped = append(skipped, Skip{Group: g.Name, Reason: scope.Reason})
			continue
		case scope.Covered&g.Rows == NoRows:
			continue
		case scope.Covered != AllRows:
			if rows.only, err = t.deadIDs(ctx, f, g.Name); err != nil {
				return nil, nil, err
			}
		}
		all = append(all, DeadQueue{rows, t.NameOf(queue, g.Name), g.Name})
	}
	slices.SortStableFunc(all, func(a, b DeadQueue) int { return cmp.Compare(a.Listed, b.Listed) })
	return all, skipped, nil
}

// deadIDs returns the dead letters of a group that has jobs too.
func (t *Table) deadIDs(ctx context.Context, f Filter, group string) (map[string]bool, error) {
	f.Queues = []string{group}
	parts, _, err := t.reader().Select(ctx, f)
	ids := make(map[string]bool)
	for _, part := range parts {
		if part.Group == group {
			unseen(ids, part.IDs)
		}
	}
	return ids, err
}

// deadTables returns those of DeadTables that the patterns select.
func (t *Table) deadTables() (all []DeadQueue) {
	for _, q := range t.DeadTables {
		if name := cmp.Or(q.Name, t.Jobs.Table().Name); t.filter().SelectsDeadLettersOf(name) {
			all = append(all, DeadQueue{t.queue(q.Name).(deadletter.Source).DeadLetters(q.DeadLetter), name, q.DeadLetter})
		}
	}
	return all
}

// deadLetters returns the rows of a group that is listed under a queue, as dead letters.
func (t *Table) deadLetters(queue, group string) deadletter.Queue {
	if queue != group && !t.isShared(group) {
		return t.queue(queue).(deadletter.Source).DeadLetters(group)
	}
	return deadGroup{Browser: t.Jobs.WithQueue(group)}.DeadLetters(group)
}

// deadRows is rows of a group that stored facts show to be dead letters, whatever else the group holds.
type deadRows struct {
	deadletter.Queue
	only map[string]bool // their IDs; nil for all
}

// Walk implements [deadletter.Queue].
func (r deadRows) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	query.AllowLive = true
	if also := query.Only; r.only != nil {
		query.Only = func(l *deadletter.Letter) bool { return r.only[l.ID] && (also == nil || also(l)) }
	}
	return r.Queue.Walk(ctx, query, visit)
}
