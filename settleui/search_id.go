package settleui

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file narrows a search by id to the queues that have the job, with one look-up per table.

// lookUpTime limits the look-ups of a search. After that, all queues of the remaining tables are searched.
const lookUpTime = 3 * time.Second

// jobFinder is a queue that can look for an id in its whole table.
type jobFinder interface {
	Database() *engine.Database
	QueuesWithJob(ctx context.Context, id string) ([]sqlq.TableQueue, error)
}

// idLookup remembers the look-ups of one search.
type idLookup struct {
	id     string
	until  time.Time
	tables map[tableKey]idResult
}

// tableKey identifies a table, and the columns that a look-up reads.
type tableKey struct {
	db                               *engine.Database
	schema, name, id, group, headers string
}

type idResult struct {
	queues []sqlq.TableQueue
	whole  bool // no other queue has the job
}

func (l *idLookup) in(ctx context.Context, jobs sqlq.Browser) idResult {
	finder, ok := jobs.(jobFinder)
	if !ok {
		return idResult{}
	}
	t := jobs.Table()
	key := tableKey{finder.Database(), t.Schema, t.Name, t.ID, t.Group, t.Headers}
	result, known := l.tables[key]
	if !known {
		ctx, cancel := context.WithDeadline(ctx, l.until)
		defer cancel()
		found, err := finder.QueuesWithJob(ctx, l.id) // the search of each queue reports an error
		result = idResult{found, err == nil}
		l.tables[key] = result
	}
	return result
}

// has reports whether the job is in one of the queue's groups. A collation may ignore case.
func (r idResult) has(q queue) bool {
	isOwn := func(group string) bool {
		return strings.EqualFold(group, q.jobs.Table().GroupValue) || group != "" && strings.EqualFold(group, q.deadLetter)
	}
	return slices.ContainsFunc(r.queues, func(found sqlq.TableQueue) bool { return isOwn(found.Name) || isOwn(found.DeadLetter) })
}

// queuesWithID is like [handler.queues], without the queues that are known to lack a job. Those that are
// known to have it come first.
func (h *handler) queuesWithID(ctx context.Context, id string) (all []queue, omitted omissions, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, 2*listTimeout)
	defer cancel()
	lookup := idLookup{id: id, until: time.Now().Add(lookUpTime), tables: make(map[tableKey]idResult)}
	candidates, omitted, errs := h.queuesOf(ctx, func(table sqlq.Browser) ([]sqlq.TableQueue, error) {
		if result := lookup.in(ctx, table); result.whole {
			return result.queues, nil
		}
		return table.Queues(ctx)
	})
	var unknown []queue
	for _, q := range candidates {
		switch result := lookup.in(ctx, q.jobs); {
		case result.has(q):
			all = append(all, q)
		case !result.whole || strings.HasPrefix(q.deadLetter, "table:"):
			unknown = append(unknown, q)
		}
	}
	return append(all, unknown...), omitted, errs
}
