package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

const (
	listSize = 50 // rows of a page
	// listTimeout limits the queries of a page. A search returns its partial result before that.
	listTimeout = 5 * time.Second
)

// list is the page of the jobs in one state, or the flat list of dead letters.
type list struct {
	tabs
	table
	Form         string // the address that actions are posted to
	Clear        string // the address without filters; empty if none is set
	First, Next  string // the addresses of other pages, or empty
	Order, Empty string
	ByID         string // the address of the job that the ID filter names, in whichever state
	StoppedEarly bool
	Scanned      int       // the rows that the search examined; 0 if unknown
	MissingIndex string    // as in sqlq.JobPage
	Similar      []section // other arguments to try
	Err          error
}

// Refreshes reports whether the list is cheap enough to repeat. Listing a broker's dead letters
// receives them, and a search that stopped early has used all of its time.
func (l list) Refreshes() bool { return !l.Summary.IsBroker() && !l.StoppedEarly && l.Err == nil }

func (h *handler) showList(w http.ResponseWriter, r *http.Request, q queue, at address) {
	if err := q.checkState(at.State); err != nil {
		h.fail(w, r, err)
		return
	}
	view := h.newList(r, q, at)
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	wait := h.loadTabs(ctx, &view.tabs, q)
	var next string
	if at.isDead() {
		next, view.Err = h.searchLetters(ctx, q, &view)
	} else {
		next, view.Err = h.searchJobs(ctx, q, &view)
	}
	wait()
	view.limits.apply(q, view.Rows)
	view.Work = h.latestReport(q, at)
	if at.ID != "" && q.jobs != nil {
		view.ByID = address{Source: q.Key, Job: at.ID}.String()
	}
	view.linkPages(next)
	h.render(w, statusOf(view.Err), "list", view)
}

// newList returns the list at, without rows and counts.
func (h *handler) newList(r *http.Request, q queue, at address) list {
	view := list{Form: at.list().String(), Empty: "No " + at.State + " jobs."}
	view.At = at
	view.frame = h.frame(title(at.State)+" jobs", r)
	view.State = at.State
	view.TimeTitle = timeTitle(at.State)
	if at.isDead() {
		view.Heading = "Dead letters"
		view.Empty = "No dead letters."
	}
	if view.MayChange {
		view.Actions = q.actions(at.State)
	}
	if len(at.list().filters()) > 0 {
		view.Clear = q.listOf(sqlq.JobState(at.State))
	}
	return view
}

// linkPages sets First and Next. next is the cursor of the next page, or empty.
func (l *list) linkPages(next string) {
	page := l.At.list()
	if l.At.After != "" {
		l.First = page.String()
	}
	if next != "" {
		page.After = next
		l.Next = page.String()
	}
}

// checkState returns an error if q cannot list the given state.
func (q queue) checkState(state string) error {
	switch {
	case state == string(sqlq.JobWaiting) && q.jobs != nil:
	case !slices.Contains(sqlq.JobStates(), sqlq.JobState(state)):
		return unknownState(state)
	case q.jobs == nil && state != string(sqlq.JobDead):
		return inputError{fmt.Errorf("%s: only queue tables can list and change waiting jobs", q.Name)}
	}
	return nil
}

func unknownState(state string) error {
	return inputError{fmt.Errorf("unknown state %q: use one of %v", cut(state, excerptSize), sqlq.JobStates())}
}

func (h *handler) searchJobs(ctx context.Context, q queue, view *list) (next string, err error) {
	page, err := q.jobs.Jobs(ctx, sqlq.JobQuery{JobFilter: view.At.jobFilter(), After: view.At.After, Limit: listSize, Preview: previewSize})
	view.Rows = h.jobRows(ctx, q, view.At, page.Jobs)
	view.Scanned = page.Scanned
	view.MissingIndex = page.MissingIndex
	view.Similar = view.At.similar(page.SimilarPaths)
	switch view.StoppedEarly = page.Stopped; sqlq.JobState(view.State) {
	case sqlq.JobReady:
		view.Order = "next to run first"
	case sqlq.JobCompleted:
		view.Order = "newest first"
	default:
		view.Order = "by due time"
	}
	if view.At.Due {
		view.Order = "those that are due last"
	}
	return page.Next, err
}

func (h *handler) searchLetters(ctx context.Context, q queue, view *list) (next string, err error) {
	dead, err := h.deadLetters(q)
	if err != nil {
		return "", inputError{err}
	}
	query := deadletter.Query{Filter: view.At.list().letterFilter(), After: view.At.After, Newest: true, Limit: listSize, Preview: previewSize}
	page, err := deadletter.Search(ctx, dead, query, 0)
	if errors.Is(err, deadletter.ErrNotFound) {
		return "", errLetterPosition
	}
	for _, l := range page.Letters {
		view.Rows = append(view.Rows, h.sees.letterRow(view.At, l))
	}
	view.StoppedEarly = page.Stopped
	view.Scanned = page.Scanned
	view.Order = "oldest first"
	if page.Newest {
		view.Order = "newest first"
	}
	if err == nil && len(page.Letters) == 0 {
		var paths []string
		paths, err = action.SimilarPaths(ctx, dead, query.Filter, action.HintTime)
		view.Similar = view.At.similar(paths)
	}
	return page.Next, err
}
