package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/sqlq"
)

// This file resumes a job.

// doResumeJob is the form value of that action. "resume" alone ends the pause of a queue.
const doResumeJob = "resume job"

// jobAt returns the job whose page has posted the action do.
func (q queue) jobAt(ctx context.Context, at address, do string) (sqlq.Job, error) {
	if q.jobs == nil || q.whole != nil || at.Job == "" {
		return sqlq.Job{}, unknownAction(do)
	}
	return q.jobs.Job(ctx, at.Job, q.deadLetter)
}

// resumeJob answers the form of a job's page.
func (h *handler) resumeJob(w http.ResponseWriter, r *http.Request, q queue, at address) {
	t, err := readTicket(r.PostFormValue(ticketField))
	if err != nil {
		h.fail(w, r, err)
		return
	}
	ctx, cancel := detach(r.Context())
	defer cancel()
	page := address{Source: at.Source, Job: at.Job}.String()
	j, err := q.jobAt(ctx, at, doResumeJob)
	switch {
	case err != nil:
	case !h.useTicket(ctx, t):
		h.showDone(w, r, http.StatusConflict, alreadyDone{Text: submittedText, Back: page})
		return
	default:
		if err = h.logChange(ctx, jobtree.Resume(ctx, q.jobs, j.ID), "job resumed from web UI", "place", q.Name, "job", j.ID); err != nil {
			h.returnTicket(ctx, t)
		}
	}
	switch {
	case err == nil:
		redirect(w, page)
	case errors.Is(err, sqlq.ErrNotFound):
		h.refuse(w, r, http.StatusNotFound, "Nothing was changed: "+err.Error())
	case errors.Is(err, sqlq.ErrNotResumable):
		h.fail(w, r, settle.Permanent(fmt.Errorf("nothing was changed: %w", err)))
	default:
		h.fail(w, r, err)
	}
}
