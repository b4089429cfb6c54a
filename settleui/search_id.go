package settleui

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file narrows a search by id to the queues that have the job, with one look-up per table. In a
// large table, it shows the job with that row id before it looks for message IDs.

// lookUpTime limits the look-ups of a search. After that, all queues of the remaining tables are searched.
const lookUpTime = 3 * time.Second

// afterRowID is the cursor that continues a search whose match by row id has been shown.
const afterRowID = "row"

// rowFinder is a [action.Reader] that can look for a row id alone. isSlow reports that looking for a message
// ID would scan many rows.
type rowFinder interface {
	QueuesWithRow(ctx context.Context, id string) (queues []sqlq.TableQueue, isSlow bool, err error)
}

// jobFinder is a queue that can look for an id in its whole table.
type jobFinder interface {
	action.Source
	Database() *engine.Database
	QueuesWithJob(ctx context.Context, id string) ([]sqlq.TableQueue, error)
}

// idLookup remembers the look-ups of one search.
type idLookup struct {
	id     string
	until  time.Time
	tables map[tableKey]idResult

	rowsOnly bool // message IDs are ignored
	isSlow   bool // with rowsOnly, the result of a rowFinder
}

func newIDLookup(id string) *idLookup {
	return &idLookup{id: id, until: time.Now().Add(lookUpTime), tables: make(map[tableKey]idResult)}
}

// tableKey identifies a table, and the columns that a search reads.
type tableKey struct {
	db           *engine.Database
	schema, name string
	columns      [10]string
}

func keyOfTable(db *engine.Database, t sqlq.Table) tableKey {
	return tableKey{db, t.Schema, t.Name, [...]string{t.ID, t.Group, t.Headers, t.Payload, t.ProcessedAt, t.Key, t.Unique, t.Cause, t.Attempt, t.FinalState}}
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
	key := keyOfTable(finder.Database(), jobs.Table())
	result, known := l.tables[key]
	if !known {
		ctx, cancel := context.WithDeadline(ctx, l.until)
		defer cancel()
		found, err := l.find(ctx, finder) // the search of each queue reports an error
		result = idResult{found, err == nil}
		l.tables[key] = result
	}
	return result
}

func (l *idLookup) find(ctx context.Context, finder jobFinder) ([]sqlq.TableQueue, error) {
	rows, ok := finder.TableJobs().(rowFinder)
	if !ok || !l.rowsOnly {
		return finder.QueuesWithJob(ctx, l.id)
	}
	found, isSlow, err := rows.QueuesWithRow(ctx, l.id)
	l.isSlow = l.isSlow || isSlow
	return found, err
}

// has reports whether the job is in one of the queue's groups. A collation may ignore case.
func (r idResult) has(q queue) bool {
	isOwn := func(group string) bool {
		return strings.EqualFold(group, q.jobs.Table().GroupValue) || group != "" && strings.EqualFold(group, q.deadLetter)
	}
	return slices.ContainsFunc(r.queues, func(found sqlq.TableQueue) bool { return isOwn(found.Name) || isOwn(found.DeadLetter) })
}

// queuesWithID is like [handler.queues], without the queues that are known to lack a job. It returns those
// that are known to have the job apart from the others.
func (h *handler) queuesWithID(ctx context.Context, lookup *idLookup) (known, unknown []queue, omitted omissions, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, 2*listTimeout)
	defer cancel()
	candidates, omitted, errs := h.queuesOf(ctx, func(table sqlq.Browser) ([]sqlq.TableQueue, error) {
		if result := lookup.in(ctx, table); result.whole {
			return result.queues, nil
		}
		return table.Queues(ctx)
	})
	for _, q := range candidates {
		switch result := lookup.in(ctx, q.jobs); {
		case result.has(q):
			known = append(known, q)
		case !result.whole || strings.HasPrefix(q.deadLetter, tableprefix.DeadLetter):
			unknown = append(unknown, q)
		}
	}
	return known, unknown, omitted, errs
}

// searchRowID fills in the jobs whose row id is searched for, if a search for message IDs would delay them. It
// reports whether it has found any. It leaves errors to the whole search, which follows otherwise.
func (h *handler) searchRowID(ctx context.Context, view *searchPage, states []sqlq.JobState) bool {
	if view.At.ID == "" || view.At.After != "" {
		return false
	}
	lookup := newIDLookup(view.At.ID)
	lookup.rowsOnly = true
	known, unknown, omitted, errs := h.queuesWithID(ctx, lookup)
	if !lookup.isSlow {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	limits := h.attemptLimits(ctx)
	for _, q := range append(known, unknown...) {
		if q.jobs == nil || view.At.Queue != "" && q.Label != view.At.Queue {
			continue
		}
		job, err := q.jobs.Job(ctx, view.At.ID, q.deadLetter)
		if err != nil || !slices.Contains(states, job.Status) {
			continue
		}
		at := view.At.list()
		at.Source = q.Key
		at.State = string(job.Status)
		if m := h.findMatches(ctx, q, at, 1, limits); len(m.Rows) > 0 && strings.EqualFold(m.Rows[0].ID, job.ID) { // the row comes first
			view.Lists = append(view.Lists, m)
		}
	}
	if len(view.Lists) == 0 {
		return false
	}
	rest := view.At
	rest.After = afterRowID
	view.ByMessageID = rest.String()
	view.omissions = omitted
	view.Errs = errs
	return true
}
