package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
)

// This file searches the jobs of all queue tables.

const (
	matchesShown = 10                     // per queue and state
	scanTime     = 500 * time.Millisecond // per queue and state
)

type searchPage struct {
	frame
	omissions
	At         address
	States     []sqlq.JobState
	Searched   bool
	HasBrokers bool
	Lists      []matches // those with rows
	Errs       []error

	Next    string // the address that continues a search that stopped early
	Scanned int    // rows, in the longest scan of this page

	ByMessageID    string    // the address that continues a search which has only looked up a row id
	MissingIndexes []string  // of the lists, without repeats
	Similar        []section // other arguments to try; empty if a job matches
	Pasted         []figure  // the filters that matched nothing until they were trimmed
	status         int
}

// AllQueues returns the address of the same search in all queues.
func (p searchPage) AllQueues() string {
	to := p.At.list()
	to.View = p.At.View
	return to.String()
}

// matches is the result for one state of one queue.
type matches struct {
	table
	Label, State string
	Address      string // of the list with the same filters
	More         bool

	stopped      bool
	next         string // with stopped, the cursor that continues the list
	scanned      int
	missingIndex string
	similarPaths []string
	err          error
}

// hasTables reports whether any queue is known to be searchable.
func (h *handler) hasTables() bool {
	return len(h.options.Tables) > 0 || slices.ContainsFunc(h.subscribed(), func(q queue) bool { return q.jobs != nil })
}

func (h *handler) showSearch(w http.ResponseWriter, r *http.Request, at address) {
	view := searchPage{frame: h.frame("Search jobs", r), At: at, States: sqlq.JobStates()}
	states := sqlq.JobStates()
	if at.State != "" {
		if !slices.Contains(states, sqlq.JobState(at.State)) {
			h.fail(w, r, unknownState(at.State))
			return
		}
		states = []sqlq.JobState{sqlq.JobState(at.State)}
	}
	if err := (queue{}).checkScope(at); err != nil {
		h.fail(w, r, err)
		return
	}
	from, err := parseSearchCursor(at.After)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	view.Searched = at.State != "" || len(at.list().filters()) > 0
	trimmed := view
	trimmed.At = at.trimmed()
	trimmed.Pasted = at.Pasted()
	if view.Searched {
		h.search(r.Context(), &view, states, from)
	}
	foundNothing := len(view.Lists)+len(view.Errs) == 0 && view.Next == "" && at.After == ""
	if foundNothing && len(trimmed.Pasted) > 0 && len(trimmed.At.filters()) == len(at.filters()) {
		view = trimmed
		h.search(r.Context(), &view, states, from)
	}
	h.render(w, cmp.Or(view.status, http.StatusOK), "search", view)
}

// search fills in one page of results.
func (h *handler) search(ctx context.Context, view *searchPage, states []sqlq.JobState, from searchCursor) {
	if h.searchRowID(ctx, view, states) {
		return
	}
	var first, queues []queue
	byID := view.At.ID != "" && view.At.Queue == ""
	if byID { // a slow look-up must leave the lists their time
		first, queues, view.omissions, view.Errs = h.queuesWithID(ctx, newIDLookup(view.At.ID))
	}
	ctx, cancel := context.WithTimeout(ctx, 2*listTimeout)
	defer cancel()
	if !byID {
		queues, view.omissions, view.Errs = h.queues(ctx)
	}
	slices.SortFunc(queues, func(a, b queue) int { return cmp.Compare(a.Key, b.Key) })
	queues = append(first, queues...)
	if name := view.At.Queue; name != "" {
		queues = slices.DeleteFunc(queues, func(q queue) bool { return q.Label != name })
		if len(queues) == 0 {
			view.Errs = append(view.Errs, fmt.Errorf("%w: %s", errNoQueue, cut(name, 2*excerptSize)))
		}
	}
	view.HasBrokers = slices.ContainsFunc(queues, queue.IsBroker)
	queues = slices.DeleteFunc(queues, func(q queue) bool { return q.jobs == nil })
	lists, next := h.searchLists(ctx, view.At, queues, states, from)
	view.add(lists)
	if !next.isEnd() {
		rest := view.At
		rest.After = next.String()
		view.Next = rest.String()
	}
}

// searchLists searches the lists that the cursor has left, and returns the cursor of the next page. It
// begins no further queue once its time is up or that cursor is full.
func (h *handler) searchLists(ctx context.Context, search address, queues []queue, states []sqlq.JobState, from searchCursor) ([]matches, searchCursor) {
	limits := h.attemptLimits(ctx)
	scans := scansOf(search, queues, states)
	lists := make([]matches, len(queues)*len(states)+len(scans))
	var mu sync.Mutex // guards next
	var next searchCursor
	slots := make(chan struct{}, parallelCounts)
	var asking sync.WaitGroup
	ask := func(list int, key string, find func() matches) {
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			m := find()
			lists[list] = m
			if m.stopped {
				mu.Lock()
				defer mu.Unlock()
				next.stop(key, m.next)
			}
		})
	}
	completedOf := func(queue int) *matches { return &lists[queue*len(states)+slices.Index(states, sqlq.JobCompleted)] }
	isSkipped := make(map[queueState]bool)
	var failed []matches
	for j, scan := range scans {
		if err := scan.skipLists(ctx, queues, states, from, isSkipped); err != nil {
			failed = append(failed, matches{Label: "table " + queues[scan.queues[0]].jobs.Table().Name, State: "all states", err: err})
		}
		at := search
		var resumes bool
		if at.After, resumes = from.Stopped[scan.key]; resumes || from.isStart() {
			ask(len(queues)*len(states)+j, scan.key, func() matches { return h.scanMatches(ctx, at, queues, scan, limits, completedOf) })
		}
	}
	for i, q := range queues {
		mu.Lock()
		begins := from.hasNotBegun(q)
		if begins && (ctx.Err() != nil || next.isFull()) {
			begins = false
			next.postpone(q)
		}
		mu.Unlock()
		for j, state := range states {
			at := search.list()
			at.Source = q.Key
			at.State = string(state)
			var resumes bool
			if at.After, resumes = from.Stopped[listKey(at)]; (begins || resumes) && !isSkipped[queueState{i, state}] {
				ask(i*len(states)+j, listKey(at), func() matches { return h.findMatches(ctx, q, at, matchesShown, limits) })
			}
		}
	}
	asking.Wait()
	return append(lists, failed...), next
}

// add adds the hits, errors and hints of the lists to the page.
func (p *searchPage) add(lists []matches) {
	var paths []string
	for _, m := range lists {
		p.Scanned = max(p.Scanned, m.scanned) // the lists read overlapping rows, so a sum would repeat them
		paths = search.MergePaths(paths, m.similarPaths)
		if len(m.Rows) > 0 {
			p.Lists = append(p.Lists, m)
		}
		if m.err != nil {
			p.Errs = append(p.Errs, fmt.Errorf("%s, %s: %w", m.Label, m.State, m.err))
		}
		if statusOf(m.err) == http.StatusBadRequest {
			p.status = http.StatusBadRequest
		}
		if m.missingIndex != "" && !slices.Contains(p.MissingIndexes, m.missingIndex) {
			p.MissingIndexes = append(p.MissingIndexes, m.missingIndex)
		}
	}
	if len(p.Lists) == 0 {
		p.Similar = p.At.similar(paths)
	}
}

// newMatches returns the empty result of the list at.
func newMatches(q queue, at address) matches {
	return matches{table: table{TimeTitle: timeTitle(at.State)}, Label: q.Label, State: at.State, Address: at.list().String()}
}

// findMatches returns up to n jobs of the list at.
func (h *handler) findMatches(ctx context.Context, q queue, at address, n int, limits attemptLimits) matches {
	m := newMatches(q, at)
	if m.err = q.checkScope(address{Schedule: at.Schedule, Stored: at.Stored}); m.err != nil {
		return m
	}
	query := sqlq.JobQuery{JobFilter: at.jobFilter(), After: at.After, Limit: n, Preview: previewSize, Timeout: scanTime}
	query.DeadLetter = q.deadLetter
	page, err := q.jobs.Jobs(ctx, query)
	switch {
	case errors.Is(err, errors.ErrUnsupported): // the table does not record this state
	case err != nil && ctx.Err() != nil:
		m.stopped = true
		m.next = at.After
	case err != nil:
		m.err = err
	default:
		m.stopped = page.Stopped
		m.More = page.Next != ""
		m.scanned = page.Scanned
		m.next = page.Next
		m.missingIndex = page.MissingIndex
		m.similarPaths = page.SimilarPaths
	}
	m.Rows = append(m.Rows, h.jobRows(ctx, q, at, page.Jobs)...)
	limits.apply(q, m.Rows)
	return m
}

// similar returns links to the search a with each of the paths in its argument. They show parts of bodies,
// but so does the filter itself, which needs FieldArguments.
func (a address) similar(paths []string) (links []section) {
	a.After = ""
	for _, argument := range search.Suggest(a.Argument, paths) {
		a.Argument = argument
		links = append(links, section{Text: a.Argument, Address: a.String()})
	}
	return links
}
