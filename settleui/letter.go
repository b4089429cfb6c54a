package settleui

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/sqlq"
)

// letter is the page of one dead letter.
type letter struct {
	details
	Form   string // its own address
	Edit   string // the address of the editor; empty if the dead letter cannot be edited
	Ticket ticket
	// Before keeps an action from a message that was redriven and has failed again. It is empty if the
	// dead letter has no time.
	Before string
	// Confirm is the address that confirms a redrive. It is empty unless the redrive could lose data.
	Confirm string
	// Deletion has the warnings about the workflow of a job that is deleted.
	Deletion []string
}

// editor is the page that edits the body of a dead letter.
type editor struct {
	frame
	Back, Form  string // addresses
	Cause, Text string
	Type        string
	Ticket      ticket
	NotJSON     bool  // the submitted body was rejected because it is not valid JSON
	Risk        error // why a redrive could lose data, or nil
	Err         error
}

// foundLetter is a dead letter with its queue.
type foundLetter struct {
	*deadletter.Letter
	queue checkedQueue
	risk  error // why a redrive could lose data, or nil
}

// getLetter returns the dead letter at.Letter. Its error matches [deadletter.ErrNotFound] if there is none.
func (h *handler) getLetter(ctx context.Context, q queue, at address) (l foundLetter, err error) {
	if l.queue, err = h.deadLetters(q); err != nil {
		return l, noLettersError{err}
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	l.Letter, err = deadletter.Get(ctx, l.queue.reportingRisk(&l.risk), at.Letter)
	return l, err
}

// noLettersError reports that a queue has no dead-letter queue.
type noLettersError struct{ error }

func (h *handler) showLetter(w http.ResponseWriter, r *http.Request, q queue, at address) {
	l, err := h.getLetter(r.Context(), q, at)
	if errors.Is(err, deadletter.ErrNotFound) {
		h.refuse(w, r, http.StatusNotFound, "This message is no longer a dead letter: it was redriven or deleted.")
		return
	} else if err != nil {
		h.fail(w, r, err)
		return
	}
	switch readOnly := whyNotEditable(l); {
	case at.Body:
		download(w, l.Message.Body)
	case at.Edit && !h.allows(r):
		h.refuse(w, r, http.StatusForbidden, readOnlyText)
	case at.Edit && readOnly != nil:
		h.fail(w, r, readOnly)
	case at.Edit && isStale(at, l):
		h.refuse(w, r, http.StatusConflict, "This message was redriven after you opened it, and has failed again. Open it again from the list of dead letters.")
	case at.Edit:
		h.render(w, http.StatusOK, "edit", h.editor(r, at, l, string(l.Message.Body)))
	default:
		view := letter{Form: at.String(), Ticket: newTicket()}
		if !l.At.IsZero() {
			view.Before = formatBound(l.At.Add(time.Nanosecond))
		}
		if l.risk != nil {
			view.Confirm = address{Source: at.Source, State: at.State, Ask: redrive.Do(), Picks: []string{l.ID}}.String()
		}
		view.frame = h.frame("Dead letter", r)
		view.Sees = h.sees.in(l.To)
		view.Name = cut(l.Message.ID, excerptSize)
		view.Back = at.list().String()
		view.BackText = q.Label + ": dead letters"
		if l.Attempts > 0 {
			view.fact("Attempts", number(l.Attempts))
		}
		view.fact("ID", l.ID)
		view.fact("Source", l.Source)
		view.fact("Redrives to", cmp.Or(l.To, "unknown; use the settle command with -to"))
		view.describe(at, string(sqlq.JobDead), &l.Message, l.Cause)
		view.time("Failed", l.At)
		if j := deadJob(r.Context(), q, l.ID); j != nil {
			view.Batches = h.batchFacts(q, j)
			view.Tree = h.newTree(r.Context(), q, j, view.MayChange)
			view.Record = h.sees.newRecord(j, view.Tree.steps)
			if view.MayChange && (j.Batch != "" || len(j.Steps) > 0) {
				ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
				defer cancel()
				view.Deletion = action.Warnings(ctx, action.TableOfDeadLetters(q.jobs, q.deadLetter), action.Delete, []string{j.ID})
			}
		}
		if readOnly == nil && h.sees.All {
			at.Edit = true
			at.Version = letterVersion(l.Letter)
			view.Edit = at.String()
		}
		h.render(w, http.StatusOK, "letter", view)
	}
}

// whyNotEditable returns nil if the body of l can be edited in a browser.
func whyNotEditable(l foundLetter) error {
	switch body := l.Message.Body; {
	case !deadletter.CanEdit(l.queue):
		return inputError{errors.New(l.queue.Name() + ": this backend cannot edit dead letters")}
	case len(body) > display.Limit || !utf8.Valid(body) || !isText(body) || l.Message.ContentEncoding != "":
		return inputError{errors.New("the web UI edits only unencoded text of up to 256 KiB; use the settle command")}
	}
	return nil
}

// editor returns the form with a text. l is zero if the dead letter could not be read.
func (h *handler) editor(r *http.Request, at address, l foundLetter, text string) editor {
	view := editor{frame: h.frame("Edit and redrive", r), Text: text, Risk: l.risk, Ticket: newTicket()}
	if l.Letter != nil {
		at.Version = cmp.Or(at.Version, letterVersion(l.Letter))
		view.Cause = display.Cut(l.Cause, causeSize)
		view.Type = cut(l.Message.Type, excerptSize)
	}
	at.Edit = false
	view.Form = at.String()
	at.Version = ""
	view.Back = at.String()
	return view
}

// letterVersion changes when a message is redriven and fails again, although it may keep its ID.
func letterVersion(l *deadletter.Letter) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %q", l.At.UnixMicro(), l.Message.Body))
	return hex.EncodeToString(sum[:8])
}

// isStale reports whether an edit began with another version of the dead letter.
func isStale(at address, l foundLetter) bool {
	return at.Version != "" && at.Version != letterVersion(l.Letter)
}

var errStaleEdit = errors.New("nothing was redriven: the message was redriven or deleted after you opened this form; " +
	"go back to see its current state")

// editLetter redrives a dead letter with the body from the form. After an error, it shows the form
// again with the user's text, and says whether anything was redriven.
func (h *handler) editLetter(w http.ResponseWriter, r *http.Request, at address) {
	if at.Letter == "" || !r.PostForm.Has("body") {
		h.fail(w, r, inputError{errors.New(`editing needs the address of one dead letter and the form field "body"`)})
		return
	}
	t, invalid := readTicket(r.PostFormValue(ticketField))
	var l foundLetter
	q, unusable := h.findAt(r.Context(), at)
	if unusable == nil {
		l, unusable = h.getLetter(r.Context(), q, at)
	}
	// The ticket is checked after the read, because a concurrent submission of the form may have removed the
	// dead letter just before it.
	if t != "" && h.isUsed(r.Context(), t) {
		h.showSubmitted(w, r, http.StatusConflict, at, t)
		return
	}
	var original []byte
	if unusable == nil {
		original = l.Message.Body
		unusable = whyNotEditable(l)
	}
	view := h.editor(r, at, l, r.PostFormValue("body"))
	view.Ticket = cmp.Or(t, view.Ticket)
	body := editedBody(original, view.Text)
	switch err := json.Unmarshal(body, new(json.RawMessage)); {
	case errors.Is(unusable, deadletter.ErrNotFound), unusable == nil && isStale(at, l):
		view.Err = errStaleEdit
	case unusable != nil:
		view.Err = fmt.Errorf("nothing was redriven: %w", unusable)
	case invalid != nil:
		view.Err = inputError{errors.New("nothing was redriven: the form had expired; save it again")}
	case err != nil && json.Valid(original) && r.PostFormValue("anyway") == "":
		view.NotJSON = true
		view.Err = inputError{errors.New("nothing was redriven: the original is JSON, but the edited text is not: " + err.Error())}
	case !h.useTicket(r.Context(), t):
		h.showSubmitted(w, r, http.StatusConflict, at, t)
		return
	default:
		view.Err = h.redriveEdited(r.Context(), l, deadletter.Edit{Body: body, AllowLoss: allowsLoss(r)}, view.Ticket)
	}
	if errors.Is(view.Err, errStaleEdit) {
		h.render(w, http.StatusConflict, "edit", view)
		return
	}
	if view.Err != nil {
		h.render(w, statusOf(view.Err), "edit", view)
		return
	}
	back := at.list()
	back.Result = report{Action: redrive, Done: 1}.summary()
	redirect(w, back.String())
}

// redriveEdited applies an edit, unless the dead letter has changed since it was read. It records the
// edit as an operation, so that a repeated submission can show its result.
func (h *handler) redriveEdited(ctx context.Context, l foundLetter, edit deadletter.Edit, t ticket) (err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 6*listTimeout)
	defer cancel()
	made := &work{id: string(t), place: "edit " + rand.Text(), action: redrive, total: 1, cancel: cancel, done: make(chan struct{})}
	h.begin(made) // no other operation has its place
	defer func() {
		defer close(made.done)
		if err != nil {
			h.returnTicket(ctx, t)
			made.end(action.Result{}, err)
		} else {
			made.end(action.Result{Done: 1}, nil)
		}
	}()
	if !l.At.IsZero() {
		edit.Until = l.At.Add(time.Nanosecond)
	}
	switch err = deadletter.RedriveEdited(ctx, l.queue, l.ID, edit); {
	case errors.Is(err, settle.ErrUnconfirmed):
		err = fmt.Errorf("the message may have been redriven, so check its queue before you save again: %w", err)
	case errors.Is(err, deadletter.ErrNotFound):
		return errStaleEdit
	case err != nil:
		err = fmt.Errorf("nothing was redriven: %w", err)
	}
	return h.logChange(ctx, err, "dead letter edited and redriven from web UI",
		"place", l.queue.Name(), "letter", l.ID, "type", cut(l.Message.Type, excerptSize), "allow_loss", edit.AllowLoss)
}

// editedBody undoes the browser's conversion of every line ending in a form to CRLF.
func editedBody(original []byte, edited string) []byte {
	toLF := strings.NewReplacer("\r\n", "\n", "\r", "\n")
	switch {
	case toLF.Replace(edited) == toLF.Replace(string(original)):
		return append([]byte{}, original...)
	case bytes.Contains(original, []byte("\r\n")):
		return []byte(edited)
	}
	return []byte(toLF.Replace(edited))
}
