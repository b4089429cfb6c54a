package settleui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
)

// job is the page of one job.
type job struct {
	details
	ID, State string
	Actions   []*button
	RanAgain  time.Time // when a copy was last enqueued; zero if that is not recorded
}

func (h *handler) showJob(w http.ResponseWriter, r *http.Request, q queue, at address) {
	if err := q.checkState(string(sqlq.JobReady)); err != nil {
		h.fail(w, r, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	j, err := q.jobs.Job(ctx, at.Job, q.deadLetter)
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		h.refuse(w, r, http.StatusNotFound, "This job is no longer in the queue: it finished, or was cancelled or deleted.")
		return
	case err != nil:
		h.fail(w, r, err)
		return
	case at.Body:
		download(w, j.Message.Body)
		return
	case j.Status == sqlq.JobDead:
		redirect(w, address{Source: q.Key, State: string(j.Status), Letter: j.ID}.String())
		return
	}
	view := job{ID: j.ID, State: string(j.Status)}
	if copies, ok := action.ReaderOf(q.jobs).(action.CopyFinder); ok && j.Status == sqlq.JobCompleted {
		if view.RanAgain, err = copies.LastCopy(ctx, &j); err != nil {
			h.fail(w, r, err)
			return
		}
	}
	view.frame = h.frame("Job", r)
	view.Sees = h.sees.in(j.Group)
	view.Back = q.listOf(j.Status)
	view.BackText = q.Label + ": " + view.State + " jobs"
	if view.MayChange {
		view.Actions = q.actions(view.State)
	}
	view.fact("Running", runningText(&j))
	view.State = cmp.Or(cut(string(j.Final), excerptSize), view.State)
	view.fact("Attempts", attempts(j.Attempts, h.attemptLimits(ctx).of(q, j.Message.Type)))
	view.fact("Snoozes", number(j.Snoozes))
	if h.sees.UniqueKeys() {
		view.fact("Unique key", j.UniqueKey)
	}
	view.Batches = h.batchFacts(q, &j)
	view.Tree = h.newTree(r.Context(), q, &j, view.MayChange)
	view.Record = h.sees.newRecord(&j, view.Tree.steps)
	view.describe(at, string(j.Status), &j.Message, j.Cause)
	view.time("Enqueued", j.Published)
	view.time("Due", waiting.DueTime(&j))
	view.time("Lease ends", j.LeasedUntil)
	view.time("Expires", j.Expires)
	view.time("Finished", j.Processed)
	h.render(w, http.StatusOK, "job", view)
}
