package settleui

import (
	"context"
	"net/http"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// groupedPage is the number of failed jobs of a queue that one query reads.
const groupedPage = 1000

// causesPage groups the failed jobs of a queue by their last error, whether or not they are due.
type causesPage struct {
	tabs
	causeCount
	Filters []figure
	Rows    []causeRow
	Err     error
}

type causeRow struct {
	Text, Example string
	Count         int
	Types         []string
	Job, List     string // the addresses of the example and of all its jobs
}

func (h *handler) showCauses(w http.ResponseWriter, r *http.Request, q queue, at address) {
	if err := q.checkState(string(sqlq.JobRetrying)); err != nil {
		h.fail(w, r, err)
		return
	}
	view := causesPage{causeCount: newCauseCount(at)}
	view.State = string(sqlq.JobRetrying)
	view.At = q.failedJobs(at)
	view.frame = h.frame("Retrying jobs by cause", r)
	view.Grouped = true
	view.Filters = view.At.filters()
	ctx, cancel := context.WithTimeout(r.Context(), view.limit(listTimeout))
	defer cancel()
	wait := h.loadTabs(ctx, &view.tabs, q)
	view.Err = view.load(ctx, q)
	wait()
	h.render(w, statusOf(view.Err), "causes", view)
}

// load groups the first jobs of the list.
func (v *causesPage) load(ctx context.Context, q queue) error {
	_, err := v.add(func(after string) (failures []action.Failure, next string, err error) {
		page, err := q.jobs.Jobs(ctx, sqlq.JobQuery{JobFilter: v.At.jobFilter(), After: after, Limit: groupedPage, Preview: 1, Timeout: groupTime / 2})
		for i := range page.Jobs {
			failures = append(failures, action.OfJob(&page.Jobs[i], ""))
		}
		return failures, page.Next, err
	})
	for _, c := range v.shown() {
		list := v.At
		list.Cause = c.ID
		v.Rows = append(v.Rows, causeRow{
			Text: causeText(c), Count: c.Count, Types: cutAll(c.Types), List: list.String(),
			Example: cut(c.Example, excerptSize), Job: address{Source: q.Key, Job: c.Example}.String(),
		})
	}
	return err
}
