package settleui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

const (
	maxGrouped  = 10_000 // failed jobs that a page groups
	groupedPage = 1000   // of those, the number that one query reads
	causesShown = 100
	causeEnd    = 500             // bytes of each end of a long cause that a row shows
	groupTime   = 2 * time.Second // how long a page keeps starting queries
)

// causesPage groups the failed jobs of a queue by their last error, whether or not they are due.
type causesPage struct {
	tabs
	Filters []figure
	Causes  []causeRow
	Hidden  int // the causes beyond causesShown
	Jobs    int
	Partial bool // further jobs were not read
	Err     error
}

type causeRow struct {
	Text, Example string
	Count         int
	Types         []string
	Job, List     string // the addresses of the example and of all its jobs; List may be empty
}

// causeText returns both ends of a long cause, because a wrapped error has its reason last.
func causeText(g *triage.CauseGroup) string {
	return cut(reason.Abridge(g.Cause, causeEnd, causeEnd), 2*causeEnd+len(reason.Gap))
}

func (h *handler) showCauses(w http.ResponseWriter, r *http.Request, q queue, at address) {
	if err := q.checkState(string(sqlq.JobRetrying)); err != nil {
		h.fail(w, r, err)
		return
	}
	var view causesPage
	view.State = string(sqlq.JobRetrying)
	view.At = q.failedJobs(at)
	view.frame = h.frame("Retrying jobs by cause", r)
	view.Grouped = true
	view.Filters = view.At.filters()
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	wait := h.loadTabs(ctx, &view.tabs, q)
	view.Err = view.load(ctx, q)
	wait()
	h.render(w, statusOf(view.Err), "causes", view)
}

// withCause returns the list of one row of a page of causes. A page that has a cause already shows only that
// row, or a part of it.
func (a address) withCause(id string) address {
	if a.Cause == "" || a.Cause == reason.AnyID {
		a.Cause = id
	}
	if a.Due {
		a.Cause = reason.FailedID(a.Cause)
	}
	return a
}

// listOf returns the address of the jobs with a cause. A custom [sqlq.Browser] may ignore CauseID, so its
// list also searches for the text of the cause. The address is empty if that is not possible.
func (v *causesPage) listOf(q queue, g *triage.CauseGroup) string {
	to := v.At.withCause(g.ID)
	if _, isBuiltIn := q.jobs.(tablejobs.Source); isBuiltIn {
		return to.String()
	}
	to.Text = cmp.Or(to.Text, reason.Part(reason.Of(g.Cause)))
	if to.Text == "" || !v.Sees.All {
		return ""
	}
	return to.String()
}

// load groups the first jobs of the list.
func (v *causesPage) load(ctx context.Context, q queue) error {
	groups := triage.CauseGroups{}
	query := sqlq.JobQuery{JobFilter: v.At.jobFilter(), Limit: groupedPage, Preview: 1, Timeout: groupTime / 2}
	seen := make(map[string]bool) // a job is listed again if it becomes due meanwhile
	v.Partial = true
	for began := time.Now(); v.Partial && v.Jobs < maxGrouped && time.Since(began) < groupTime; {
		page, err := q.jobsAt(v.At).Jobs(ctx, query)
		if errors.Is(err, context.DeadlineExceeded) && v.Jobs > 0 {
			break
		}
		if err != nil {
			return err
		}
		for _, j := range page.Jobs {
			if !seen[j.ID] {
				groups.Add(&deadletter.Letter{ID: j.ID, Message: j.Message, Cause: j.Cause})
			}
			seen[j.ID] = true
		}
		v.Jobs = len(seen)
		v.Partial = page.Next != ""
		query.After = page.Next
	}
	sorted := groups.Sorted()
	v.Hidden = max(len(sorted)-causesShown, 0)
	for _, g := range sorted[:len(sorted)-v.Hidden] {
		row := causeRow{Text: causeText(g), Count: g.Letters, Example: cut(g.Example, excerptSize)}
		row.Job = address{Source: q.Key, Job: g.Example}.String()
		for _, name := range g.Types {
			row.Types = append(row.Types, cut(name, excerptSize))
		}
		row.List = v.listOf(q, g)
		v.Causes = append(v.Causes, row)
	}
	return nil
}
