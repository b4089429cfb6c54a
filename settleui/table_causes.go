package settleui

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file groups the retries and dead letters of all queues of a table by their last error.

// queuesOfCause is how many queues the row of a cause names.
const queuesOfCause = 5

// failedStates are the states whose jobs have a cause, in the order of the columns. The first includes the
// failed jobs that are due.
var failedStates = []sqlq.JobState{sqlq.JobRetrying, sqlq.JobDead}

type tableCausesPage struct {
	frame
	omissions
	At                  address
	Label               string
	List, Causes, Clear string // addresses
	Filters             []figure
	Rows                []tableCause
	Hidden              int // the causes beyond causesShown
	Jobs                int
	Partial             bool // further jobs were not read
	Err                 error

	failed address // the list of the waiting jobs that have failed
}

type tableCause struct {
	Text          string
	Counts        []count // for each of failedStates
	Queues, Types []string
	MoreQueues    int
}

func (h *handler) showTableCauses(w http.ResponseWriter, r *http.Request, q queue, at address) {
	view := tableCausesPage{frame: h.frame("Retries and dead letters by cause", r), At: at.list(), Label: q.Label}
	view.At.Final = ""
	view.failed = q.failedJobs(at)
	view.List = view.At.String()
	if !at.isDead() {
		view.List = view.failed.String()
	}
	view.Causes = tabs{At: view.At}.Causes()
	view.Clear = q.Causes()
	view.Filters = view.At.filters()
	ctx, cancel := context.WithTimeout(r.Context(), tableTimeout)
	defer cancel()
	members := h.membersOf(ctx, q)
	pages, err := view.read(ctx, members)
	view.Err = explainTableError(ctx, err)
	view.omissions = members.omitting(pages[0].Skipped)
	view.group(members, pages)
	h.render(w, statusOf(view.Err), "tablecauses", view)
}

// listOf returns the list of the jobs that the column of a state counts.
func (v *tableCausesPage) listOf(state sqlq.JobState) address {
	if state == sqlq.JobRetrying {
		return v.failed
	}
	return v.At.inState(string(state))
}

// read returns the newest jobs in each of failedStates.
func (v *tableCausesPage) read(ctx context.Context, m tableMembers) ([]tablejobs.Page, error) {
	pages := make([]tablejobs.Page, len(failedStates))
	errs := make([]error, len(failedStates))
	var reading sync.WaitGroup
	for i, state := range failedStates {
		at := v.listOf(state)
		filter, err := m.filter(at)
		if errs[i] = err; err != nil {
			break
		}
		reading.Go(func() { pages[i], errs[i] = m.table.wholeAt(at).Page(ctx, filter, "", maxGrouped, 1) })
	}
	reading.Wait()
	if errs[1] == nil && errors.Is(errs[0], errors.ErrUnsupported) { // the table does not record retries
		return pages, nil
	}
	return pages, errors.Join(errs...)
}

func (v *tableCausesPage) group(m tableMembers, pages []tablejobs.Page) {
	groups := triage.CauseGroups{}
	counts := make(map[*triage.CauseGroup][]int)
	queues := make(map[*triage.CauseGroup]map[string]bool)
	for i, page := range pages {
		for _, j := range page.Jobs {
			g := groups.Add(&deadletter.Letter{ID: j.ID, Message: j.Message, Cause: j.Cause})
			if counts[g] == nil {
				counts[g] = make([]int, len(pages))
				queues[g] = make(map[string]bool)
			}
			counts[g][i]++
			queues[g][cut(m.nameOf(j.Queue, j.Group), excerptSize)] = true
		}
		v.Jobs += len(page.Jobs)
		v.Partial = v.Partial || page.Next != ""
	}
	sorted := groups.Sorted()
	v.Hidden = max(len(sorted)-causesShown, 0)
	for _, g := range sorted[:len(sorted)-v.Hidden] {
		row := tableCause{Text: causeText(g), MoreQueues: max(len(queues[g])-queuesOfCause, 0)}
		row.Queues = slices.Sorted(maps.Keys(queues[g]))[:len(queues[g])-row.MoreQueues]
		for _, name := range g.Types {
			row.Types = append(row.Types, cut(name, excerptSize))
		}
		for i, n := range counts[g] {
			row.Counts = append(row.Counts, v.countOf(g, failedStates[i], n, pages[i].Next != ""))
		}
		v.Rows = append(v.Rows, row)
	}
}

// countOf returns the cell of a cause's jobs in one state.
func (v *tableCausesPage) countOf(g *triage.CauseGroup, state sqlq.JobState, n int, atLeast bool) count {
	c := count{State: string(state), Text: number(n)}
	if atLeast {
		c.Text += "+"
	}
	if n > 0 || atLeast {
		c.Address = v.listOf(state).withCause(g.ID).String()
	}
	return c
}
