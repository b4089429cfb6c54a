package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// This file translates between requests and package action. The address of a list is the selection, and
// the form of a confirmation has the bounds of its plan.

// selectionAt returns what the list at selects. If risk is not nil, planning stores in it why a redrive could
// lose data.
func (h *handler) selectionAt(ctx context.Context, q queue, at address, risk *error) (action.Selection, error) {
	s := action.Selection{JobFilter: at.jobFilter(), IDs: at.Picks}
	s.States = []sqlq.JobState{s.State}
	switch {
	case q.whole != nil:
		members := h.membersOf(ctx, q)
		f, err := members.filter(at)
		s.Table = members.selecting(f.Queues)
		s.Since = f.Since
		s.Until = f.Until
		return s, err
	case at.isDead():
		dead, err := h.deadLetters(q)
		if err != nil {
			return s, inputError{err}
		}
		s.DeadLetters = dead.reportingRisk(risk)
	default:
		s.Queue = q.jobs
	}
	return s, nil
}

// submission is a submitted confirmation.
type submission struct {
	action.Selection
	change action.Change
	ticket ticket
	// namesUnfinished asks for the matching jobs that a cancel leaves.
	namesUnfinished bool
}

const (
	// openedField has the table's AsOf when a confirmation was opened.
	openedField = "opened"
	// unfinishedField sets submission.namesUnfinished.
	unfinishedField = "unfinished"
)

// readSubmission parses the POST of a confirmation, or of the page of one dead letter.
func (h *handler) readSubmission(r *http.Request, q queue, at address, b *button) (s submission, err error) {
	bounds := action.Bounds{IDs: r.PostForm["pick"], Rows: r.PostFormValue("rows"), Groups: r.PostForm["group"]}
	bounds.Count, _ = strconv.Atoi(r.PostFormValue("total")) // 0 if it is missing
	if at.Letter != "" && at.isDead() {
		bounds.IDs = []string{at.Letter}
		at = address{Source: at.Source, State: at.State}
	}
	at.Picks = nil
	if s.Selection, err = h.selectionAt(r.Context(), q, at, nil); err != nil {
		return s, err
	}
	if s.ticket, err = readTicket(r.PostFormValue(ticketField)); err != nil {
		return s, err
	}
	if bounds.Until, err = formTime(r, untilField(s.Selection)); err != nil {
		return s, err
	}
	if s.DeadLetters != nil {
		err = checkLetterAddress(r.URL.Query())
	} else if bounds.AsOf = r.PostFormValue("before"); bounds.AsOf == "" && len(bounds.IDs) == 0 {
		err = action.ErrUnbounded
	}
	if err != nil {
		return s, inputError{err}
	}
	bounds.ID = string(s.ticket)
	s.Within = &bounds
	s.AllowLoss = allowsLoss(r)
	s.change.Kind = b.kind
	s.change.AsOf = r.PostFormValue(openedField)
	// A script's request has no confirmation that could be stale, but it makes the open ones stale.
	if b == runAgain && s.ticket == "" && s.change.AsOf == "" {
		if s.change.AsOf, err = h.now(r.Context(), at); err != nil {
			return s, err
		}
	}
	s.namesUnfinished = b == cancelJobs && r.PostForm.Has(unfinishedField)
	if len(bounds.IDs) > 0 || bounds.Rows != "" {
		s.States = []sqlq.JobState{b.follows(s.State)}
	}
	if b == setPriority {
		if s.change.Priority, err = strconv.Atoi(r.PostFormValue("priority")); err != nil {
			return s, inputError{fmt.Errorf("invalid priority %q: enter a whole number", cut(r.PostFormValue("priority"), excerptSize))}
		}
	}
	return s, nil
}

// apply makes the confirmed plan again, and applies it. Unless it fails, the result accounts for the
// confirmed count.
func (s submission) apply(ctx context.Context, progress func(action.Result)) (r action.Result, unfinished []action.Job, err error) {
	plan, err := s.Plan(ctx, s.change, nil)
	if err != nil {
		return r, nil, err
	}
	if r, err = plan.Apply(ctx, progress); err != nil {
		return r, nil, err
	}
	// The plan of a large confirmation searches again, so it does not know the rows that have stopped matching.
	r.Missing += max(s.Within.Count-r.Handled(), 0)
	if s.namesUnfinished {
		unfinished, err = plan.Unfinished(ctx, s.change.AsOf, r)
	}
	return r, unfinished, err
}

// selectsAllWaiting reports whether a confirmation covers the waiting jobs that match its filters, in
// any of their states, and whether running jobs can match these filters too.
func (a address) selectsAllWaiting() bool {
	return len(a.Picks) == 0 && (a.State == string(sqlq.JobWaiting) || a.Due && a.HasCause())
}

// runningList returns the address of the running jobs that match the filters of at. It is empty if the
// table cannot list running jobs.
func (q queue) runningList(at address) string {
	if q.jobs == nil {
		return ""
	}
	switch q.jobs.Table().Form.(type) {
	case nil, sqlq.Lease:
		return at.inState(string(sqlq.JobRunning)).String()
	}
	return ""
}

// boundFields returns the hidden fields that readSubmission reads.
func boundFields(s action.Selection, b action.Bounds, t ticket) []figure {
	fields := []figure{{ticketField, string(t)}, {"total", strconv.Itoa(b.Count)}}
	if b.AsOf != "" {
		fields = append(fields, figure{"before", b.AsOf})
	}
	if b.Rows != "" {
		fields = append(fields, figure{"rows", b.Rows})
	}
	if !b.Until.IsZero() {
		fields = append(fields, figure{untilField(s), formatBound(b.Until)})
	}
	for _, id := range b.IDs {
		fields = append(fields, figure{"pick", id})
	}
	for _, group := range b.Groups {
		fields = append(fields, figure{"group", group})
	}
	return fields
}

// untilField returns the name of the field for Bounds.Until. Replicas of the last release read the same names.
func untilField(s action.Selection) string {
	if s.DeadLetters != nil {
		return "before"
	}
	return "failed-before"
}

func formatBound(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// formTime returns the time that a confirmation has put in a field, or zero if the field is empty.
func formTime(r *http.Request, field string) (time.Time, error) {
	text := r.PostFormValue(field)
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return t, inputError{fmt.Errorf("invalid time %q: confirm the action again", cut(text, excerptSize))}
	}
	return t, nil
}

// checkLetterAddress rejects an address that looks like a selection of dead letters, but whose
// selection would be ignored.
func checkLetterAddress(query url.Values) error {
	if query.Has("job") || query.Has("pick") {
		return errors.New(`nothing was changed: select dead letters with "letter" in the address, or with "pick" in the form`)
	}
	at := readAddress(query)
	for _, f := range []figure{
		{"letter", at.Letter},
		{"type", at.Type},
		{"key", at.Key},
		{"id", at.ID},
		{"text", at.Text},
		{"argument", at.Argument},
		{"schedule", at.Schedule},
		{"stored-schedule", at.Stored},
		{"cause", at.Cause},
	} {
		if query.Has(f.Name) && f.Text == "" {
			return fmt.Errorf("nothing was changed: %q is empty in the address; give it a value or remove it", f.Name)
		}
	}
	return nil
}
