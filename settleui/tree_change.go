package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/sqlq"
)

// This file sends a signal to a job, and resumes a job.

// The form values of the actions. "resume" alone ends the pause of a queue.
const (
	doSignal    = "signal"
	doResumeJob = "resume job"
)

// changeJob answers the POST of a job's page. do is doSignal or doResumeJob.
func (h *handler) changeJob(w http.ResponseWriter, r *http.Request, q queue, at address, do string) {
	if q.jobs == nil || q.whole != nil || at.Job == "" {
		h.fail(w, r, unknownAction(do))
		return
	}
	if do == doSignal && !h.sees.signals() {
		h.fail(w, r, h.sees.deny("sending a signal"))
		return
	}
	t, err := readTicket(r.PostFormValue(ticketField))
	if err != nil {
		h.fail(w, r, err)
		return
	}
	ctx, cancel := detach(r.Context())
	defer cancel()
	page := address{Source: at.Source, Job: at.Job}.String()
	j, err := q.jobs.Job(ctx, at.Job, q.deadLetter)
	switch {
	case err != nil:
	case do == doSignal: // it needs no ticket, because only the first value has an effect
		err = h.sendSignal(ctx, r, q, &j)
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
	case errors.Is(err, jobtree.ErrHasSignal), errors.Is(err, sqlq.ErrNotResumable):
		h.fail(w, r, settle.Permanent(fmt.Errorf("nothing was changed: %w", err)))
	default:
		h.fail(w, r, err)
	}
}

// sendSignal sends the signal in the form of r. The audit log omits its value, like every message body.
func (h *handler) sendSignal(ctx context.Context, r *http.Request, q queue, j *sqlq.Job) error {
	s := jobtree.Signal{Name: strings.TrimSpace(r.PostFormValue("signal")), Round: r.PostFormValue("round"), Value: r.PostFormValue("value")}
	if err := s.Check(); err != nil {
		return inputError{fmt.Errorf("nothing was sent: %w", err)}
	}
	reader := h.treeReader(q)
	if err := reader.Accepts(ctx, j, s); err != nil {
		return err
	}
	return h.logChange(ctx, reader.Send(ctx, j, s), "signal sent from web UI", "place", q.Name, "job", j.ID, "signal", s.Name, "round", s.Round)
}
