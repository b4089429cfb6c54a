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

// This file sends a signal or a message to a job.

const doSignal = "signal"

// signalForm is the form for one signal or message.
type signalForm struct {
	jobtree.Signal
	Form   string // the address of the job
	Ticket ticket
	// Doubt asks the user to confirm a signal that the job does not wait for.
	Doubt string
}

// rejectedSignal is the answer to a form that has sent nothing.
type rejectedSignal struct {
	frame
	Sent signalForm
	Err  error
}

var (
	errUnconfirmed = settle.Permanent(errors.New("nothing was sent: the signal needs a confirmation"))
	errSubmitted   = errors.New("the form has been submitted before")
)

// postSignal answers the form of a signal. After an error, it shows the form again with the user's text.
func (h *handler) postSignal(w http.ResponseWriter, r *http.Request, at address) {
	if !h.sees.signals() {
		h.fail(w, r, h.sees.deny("sending a signal"))
		return
	}
	f := signalForm{Form: address{Source: at.Source, Job: at.Job}.String()}
	f.Name = strings.TrimSpace(r.PostFormValue("signal"))
	f.Round = r.PostFormValue("round")
	f.Mailbox = r.PostFormValue("mailbox") != ""
	f.Value = r.PostFormValue("value")
	ctx, cancel := detach(r.Context())
	defer cancel()
	err := h.sendSignal(ctx, r, at, &f)
	f.Ticket = newTicket()
	view := rejectedSignal{frame: h.frame("Send a signal", r), Sent: f, Err: err}
	switch {
	case err == nil, errors.Is(err, jobtree.ErrRepeated):
		redirect(w, f.Form)
	case errors.Is(err, errSubmitted):
		h.showDone(w, r, http.StatusConflict, alreadyDone{Text: submittedText, Back: f.Form})
	case errors.Is(err, sqlq.ErrNotFound):
		h.render(w, http.StatusNotFound, "rejected signal", view)
	default:
		h.render(w, statusOf(err), "rejected signal", view)
	}
}

// sendSignal sends the signal of a form. The audit log omits its value, like every message body.
func (h *handler) sendSignal(ctx context.Context, r *http.Request, at address, f *signalForm) error {
	unsent := func(err error) error { return fmt.Errorf("nothing was sent: %w", err) }
	if err := f.Check(); err != nil {
		return inputError{unsent(err)}
	}
	t, err := readTicket(r.PostFormValue(ticketField))
	if err != nil {
		return inputError{unsent(errors.New("the form had expired; send it again"))}
	}
	q, err := h.findAt(ctx, at)
	if err != nil {
		return unsent(err)
	}
	j, err := q.jobAt(ctx, at, doSignal)
	if err != nil {
		return unsent(err)
	}
	reader := h.treeReader(q)
	doubt, err := reader.Prepare(ctx, &j, &f.Signal)
	if err != nil {
		return unsent(err)
	}
	// The confirmation names the signal, so that it does not cover a name that the user has changed since.
	if doubt != "" && r.PostFormValue("anyway") != f.Entry() {
		f.Doubt = doubt
		return errUnconfirmed
	}
	// A repeated signal has no effect, but a repeated message has.
	if f.Mailbox && !h.useTicket(ctx, t) {
		return errSubmitted
	}
	err = h.logChange(ctx, reader.Send(ctx, &j, f.Signal), "signal sent from web UI",
		"place", q.Name, "job", j.ID, "signal", f.Name, "round", f.Round, "mailbox", f.Mailbox)
	if err != nil && f.Mailbox {
		h.returnTicket(ctx, t)
	}
	return err
}
