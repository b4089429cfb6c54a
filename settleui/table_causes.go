package settleui

import (
	"context"
	"errors"
	"net/http"

	"github.com/settlemq/settle/internal/ops/action"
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
	causeCount
	At                  address
	Label               string
	List, Causes, Clear string // addresses
	Filters             []figure
	Rows                []tableCause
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
	view := tableCausesPage{frame: h.frame("Retries and dead letters by cause", r), causeCount: newCauseCount(at), At: at.list(), Label: q.Label}
	view.At.Final = ""
	view.failed = q.failedJobs(at)
	view.List = view.At.String()
	if !at.isDead() {
		view.List = view.failed.String()
	}
	view.Causes = tabs{At: view.At}.Causes()
	view.Clear = q.Causes()
	view.Filters = view.At.filters()
	ctx, cancel := context.WithTimeout(r.Context(), view.limit(tableTimeout))
	defer cancel()
	view.Err = explainTableError(ctx, view.load(ctx, h.membersOf(ctx, q)))
	h.render(w, statusOf(view.Err), "tablecauses", view)
}

// listOf returns the list of the jobs that the column of a state counts.
func (v *tableCausesPage) listOf(state sqlq.JobState) address {
	if state == sqlq.JobRetrying {
		return v.failed
	}
	return v.At.inState(string(state))
}

// load groups the newest jobs in each of failedStates.
func (v *tableCausesPage) load(ctx context.Context, m tableMembers) error {
	v.omissions = m.omitting(nil)
	complete := make(map[sqlq.JobState]bool)
	for _, state := range failedStates {
		var err error
		complete[state], err = v.addState(ctx, m, state)
		if state == sqlq.JobRetrying && errors.Is(err, errors.ErrUnsupported) { // the table does not record retries
			complete[state] = true
		} else if err != nil {
			return err
		}
	}
	for _, c := range v.shown() {
		row := tableCause{Text: causeText(c), Types: cutAll(c.Types), MoreQueues: max(len(c.Queues)-queuesOfCause, 0)}
		row.Queues = cutAll(c.Queues[:len(c.Queues)-row.MoreQueues])
		for _, state := range failedStates {
			row.Counts = append(row.Counts, v.countOf(c, state, !complete[state]))
		}
		v.Rows = append(v.Rows, row)
	}
	return nil
}

// addState counts the jobs of one column.
func (v *tableCausesPage) addState(ctx context.Context, m tableMembers, state sqlq.JobState) (complete bool, err error) {
	filter, err := m.filter(v.listOf(state))
	if err != nil {
		return false, err
	}
	table := m.selecting(nil)
	return v.add(func(after string) (failures []action.Failure, next string, err error) {
		page, err := m.table.whole.Page(ctx, filter, after, maxGrouped, 1)
		if state == sqlq.JobRetrying && after == "" {
			v.omissions = m.omitting(page.Skipped)
		}
		for _, j := range page.Jobs {
			j.Status = state
			failures = append(failures, action.OfJob(&j.Job, table.NameOf(j.Queue, j.Group)))
		}
		return failures, page.Next, err
	})
}

// countOf returns the cell of a cause's jobs in one state.
func (v *tableCausesPage) countOf(cause *action.Cause, state sqlq.JobState, atLeast bool) count {
	c := count{State: string(state), Text: number(cause.ByState[state])}
	if atLeast {
		c.Text += "+"
	}
	if cause.ByState[state] > 0 || atLeast {
		to := v.listOf(state)
		to.Cause = cause.ID
		c.Address = to.String()
	}
	return c
}
