package settleui

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
)

// This file searches the completed jobs of a table's queues in one scan. They are most of its rows, and the
// list of each queue would read the same pages again. It also finds the other lists that are empty.

// scanPage is the most matches that one call of a scan reads.
const scanPage = 100

// tableScan is two or more queues of one table.
type tableScan struct {
	key    string // in searchCursor.Stopped
	queues []int  // indexes of the searched queues
}

// scansOf returns the scans that replace the lists of completed jobs. A search by ID has its own look-up.
func scansOf(at address, queues []queue, states []sqlq.JobState) (scans []tableScan) {
	if at.ID != "" || len(at.filters()) == 0 || !slices.Contains(states, sqlq.JobCompleted) {
		return nil
	}
	var tables []tableKey
	named := make(map[string]int) // tables of several databases may have one name
	for i, q := range queues {
		finder, ok := q.jobs.(jobFinder)
		if !ok || action.ReaderOf(q.jobs) == nil || q.checkScope(address{Schedule: at.Schedule, Stored: at.Stored}) != nil {
			continue
		}
		table := keyOfTable(finder.Database(), q.jobs.Table())
		if !slices.Contains(tables, table) {
			named[table.name]++
			tables = append(tables, table)
			scans = append(scans, tableScan{key: "table " + strconv.Itoa(named[table.name]) + " " + table.name})
		}
		scan := &scans[slices.Index(tables, table)]
		scan.queues = append(scan.queues, i)
	}
	return slices.DeleteFunc(scans, func(scan tableScan) bool { return len(scan.queues) < 2 })
}

// queueState is one list of a search. queue is an index of the searched queues.
type queueState struct {
	queue int
	state sqlq.JobState
}

// skipLists marks the lists that the scan replaces, and those that it finds empty within scanTime.
func (scan tableScan) skipLists(ctx context.Context, queues []queue, states []sqlq.JobState, from searchCursor, isSkipped map[queueState]bool) error {
	var lists []queueState
	var sections []action.Section
	for _, i := range scan.queues {
		for _, state := range states {
			group := queues[i].jobs.Table().GroupValue
			if state == sqlq.JobDead {
				group = queues[i].deadLetter
			}
			lists = append(lists, queueState{i, state})
			sections = append(sections, action.Section{Group: group, State: state})
		}
	}
	var vacant map[action.Section]bool
	var err error
	ctx, cancel := context.WithTimeout(ctx, scanTime)
	defer cancel()
	if len(states) > 1 && slices.ContainsFunc(scan.queues, func(i int) bool { return from.hasNotBegun(queues[i]) }) {
		vacant, err = action.ReaderOf(queues[scan.queues[0]].jobs).Vacant(ctx, sections)
	}
	for i, list := range lists {
		isSkipped[list] = list.state == sqlq.JobCompleted || vacant[sections[i]]
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// scanMatches is like findMatches for the completed jobs of a scan's queues. It calls list for the result of
// each, and returns the figures of the whole scan. It stops looking for a queue whose list is full.
func (h *handler) scanMatches(ctx context.Context, at address, queues []queue, scan tableScan, limits attemptLimits, list func(queue int) *matches) (whole matches) {
	at.State = string(sqlq.JobCompleted)
	first := queues[scan.queues[0]].jobs
	whole = matches{Label: "table " + first.Table().Name, State: at.State, next: at.After}
	query := sqlq.JobQuery{JobFilter: at.jobFilter(), Limit: scanPage, Preview: previewSize}
	at = at.list()
	open := slices.Clone(scan.queues)
	groupOf := func(i int) string { return queues[i].jobs.Table().GroupValue }
	for until := time.Now().Add(search.DefaultTimeout); ; {
		sections := make([]action.Section, len(open))
		for j, i := range open {
			sections[j] = action.Section{Group: groupOf(i), State: sqlq.JobCompleted}
		}
		query.After = whole.next
		query.Timeout = max(time.Until(until), 1)
		page, in, err := action.ReaderOf(first).Search(ctx, query, sections, true)
		if err != nil {
			if whole.stopped = ctx.Err() != nil; !whole.stopped && !errors.Is(err, errors.ErrUnsupported) {
				whole.err = err
			}
			return whole
		}
		isFull := make(map[string]bool)
		for j := range page.Jobs {
			i := open[in[j]]
			m := list(i)
			if m.More = len(m.Rows) == matchesShown; m.More {
				isFull[groupOf(i)] = true
				continue
			}
			at.Source = queues[i].Key
			rows := append(m.Rows, h.sees.in(groupOf(i)).jobRow(at, &page.Jobs[j])) // the page omits the groups
			limits.apply(queues[i], rows[len(rows)-1:])
			*m = newMatches(queues[i], at)
			m.Rows = rows
		}
		open = slices.DeleteFunc(open, func(i int) bool { return isFull[groupOf(i)] })
		whole.next = page.Next
		whole.scanned += page.Scanned
		whole.missingIndex = cmp.Or(whole.missingIndex, page.MissingIndex)
		whole.similarPaths = search.MergePaths(whole.similarPaths, page.SimilarPaths)
		if page.Next == "" || len(open) == 0 {
			return whole
		}
		if whole.stopped = page.Stopped; whole.stopped {
			return whole
		}
	}
}
