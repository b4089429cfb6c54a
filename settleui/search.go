package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/search"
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
	Lists      []matches
	Errs       []error

	ByMessageID    string    // the address that continues a search which has only looked up a row id
	MissingIndexes []string  // of the lists, without repeats
	Similar        []section // other arguments to try; empty if a job matches
}

// matches is the result for one state of one queue.
type matches struct {
	table
	Label, State  string
	Address       string // of the list with the same filters
	More, Stopped bool
	Scanned       int
	Next          string // the address that continues a search that stopped
	missingIndex  string
	similarPaths  []string
	Err           error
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
	view.Searched = at.State != "" || len(at.list().filters()) > 0
	if view.Searched && !h.searchRowID(r.Context(), &view, states) {
		h.search(r.Context(), &view, states)
	}
	h.render(w, http.StatusOK, "search", view)
}

// search fills in the lists that have matches, or that were not searched to their end.
func (h *handler) search(ctx context.Context, view *searchPage, states []sqlq.JobState) {
	var queues []queue
	byID := view.At.ID != "" && view.At.Queue == ""
	if byID { // a slow look-up must leave the lists their time
		queues, view.omissions, view.Errs = h.queuesWithID(ctx, newIDLookup(view.At.ID))
	}
	ctx, cancel := context.WithTimeout(ctx, 2*listTimeout)
	defer cancel()
	if !byID {
		queues, view.omissions, view.Errs = h.queues(ctx)
	}
	if name := view.At.Queue; name != "" {
		queues = slices.DeleteFunc(queues, func(q queue) bool { return q.Label != name })
		if len(queues) == 0 {
			view.Errs = append(view.Errs, fmt.Errorf("%w: %s", errNoQueue, cut(name, 2*excerptSize)))
		}
	}
	view.HasBrokers = slices.ContainsFunc(queues, queue.IsBroker)
	limits := h.attemptLimits(ctx)
	view.Lists = make([]matches, len(queues)*len(states))
	slots := make(chan struct{}, parallelCounts)
	var asking sync.WaitGroup
	for i, q := range queues {
		if q.jobs == nil {
			continue
		}
		for j, state := range states {
			at := view.At.list()
			at.Source = q.Key
			at.State = string(state)
			if view.At.Queue != "" && view.At.State != "" && view.At.After != afterRowID {
				at.After = view.At.After
			}
			slots <- struct{}{}
			asking.Go(func() {
				defer func() { <-slots }()
				view.Lists[i*len(states)+j] = h.findMatches(ctx, q, at, matchesShown, limits)
			})
		}
	}
	asking.Wait()
	if !slices.ContainsFunc(view.Lists, func(m matches) bool { return len(m.Rows) > 0 }) {
		var paths []string
		for _, m := range view.Lists {
			paths = search.MergePaths(paths, m.similarPaths)
		}
		view.Similar = view.At.similar(paths)
	}
	view.Lists = slices.DeleteFunc(view.Lists, func(m matches) bool { return len(m.Rows) == 0 && !m.Stopped && m.Err == nil })
	for _, m := range view.Lists {
		if m.missingIndex != "" && !slices.Contains(view.MissingIndexes, m.missingIndex) {
			view.MissingIndexes = append(view.MissingIndexes, m.missingIndex)
		}
	}
}

// findMatches returns up to n jobs of the list at.
func (h *handler) findMatches(ctx context.Context, q queue, at address, n int, limits attemptLimits) matches {
	m := matches{Label: q.Label, State: at.State, Address: at.list().String()}
	m.TimeTitle = timeTitle(at.State)
	query := sqlq.JobQuery{JobFilter: at.jobFilter(), After: at.After, Limit: n, Preview: previewSize, Timeout: scanTime}
	query.DeadLetter = q.deadLetter
	page, err := q.jobs.Jobs(ctx, query)
	switch {
	case errors.Is(err, errors.ErrUnsupported): // the table does not record this state
	case err != nil && ctx.Err() != nil:
		m.Stopped = true
		m.Next = continuation(q, at, at.After)
	case err != nil:
		m.Err = err
	default:
		m.Stopped = page.Stopped
		m.More = page.Next != ""
		m.Scanned = page.Scanned
		m.Next = continuation(q, at, page.Next)
		m.missingIndex = page.MissingIndex
		m.similarPaths = page.SimilarPaths
	}
	for i := range page.Jobs {
		m.Rows = append(m.Rows, h.sees.jobRow(at, &page.Jobs[i]))
	}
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

// continuation returns the address that searches the list at from a cursor of [sqlq.Browser.Jobs]. The list
// of dead letters has other cursors, so their search continues on the search page.
func continuation(q queue, at address, after string) string {
	at.After = after
	if at.isDead() {
		at.Source = ""
		at.View = "search"
		at.Queue = q.Label
	}
	return at.String()
}
