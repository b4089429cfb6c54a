package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

// action is a change to jobs or dead letters.
type action struct {
	Do     string // the form value; for jobs, a sqlq.JobAction
	Verb   string // the label of its button
	Ask    string // the request to confirm, with %s for the objects
	Noun   string
	Did    string
	Effect string
	Danger bool
}

var (
	runNow = &action{
		Do: string(sqlq.JobRunNow), Verb: "Run now", Ask: "Run %s now", Noun: "job", Did: "set to run now",
		Effect: "The jobs become ready immediately, and run when a worker is free.",
	}
	runAgain = &action{
		Do: string(sqlq.JobRunAgain), Verb: "Run again", Ask: "Run %s again", Noun: "job", Did: "enqueued again",
		Effect: "A copy of each job is enqueued with a new ID, so its effects are repeated, even with an inbox.",
	}
	setPriority = &action{
		Do: string(sqlq.JobSetPriority), Verb: "Set priority", Ask: "Set the priority of %s", Noun: "job", Did: "reprioritized",
		Effect: "Jobs with a higher priority run first.",
	}
	cancelJobs = &action{
		Do: string(sqlq.JobCancel), Verb: "Cancel", Ask: "Cancel %s", Noun: "job", Did: "cancelled", Danger: true,
		Effect: "Cancelled jobs never run again, and a running handler's context is cancelled. This cannot be undone.",
	}
	redrive = &action{
		Do: "send back", Verb: "Redrive", Ask: "Redrive %s", Noun: "dead letter", Did: "redriven",
		Effect: "The messages return to their queue and start again at attempt 1.",
	}
	deleteLetters = &action{
		Do: "delete", Verb: "Delete", Ask: "Delete %s", Noun: "dead letter", Did: "deleted", Danger: true,
		Effect: "The messages are deleted permanently. This cannot be undone.",
	}
)

// actions returns the actions that apply to the jobs of q in a state.
func (q queue) actions(state string) (all []*action) {
	switch sqlq.JobState(state) {
	case "", sqlq.JobDead:
		return []*action{redrive, deleteLetters}
	case sqlq.JobScheduled, sqlq.JobRetrying:
		all = append(all, runNow)
	case sqlq.JobCompleted:
		return []*action{runAgain}
	}
	if q.jobs.Table().Priority != "" && state != string(sqlq.JobRunning) {
		all = append(all, setPriority)
	}
	return append(all, cancelJobs)
}

// action returns the action with the form value do, if it applies to the list at.
func (q queue) action(at address, do string) (*action, error) {
	if !at.isDead() {
		if err := q.checkState(at.State); err != nil {
			return nil, err
		}
	}
	all := q.actions(at.State)
	if i := slices.IndexFunc(all, func(a *action) bool { return a.Do == do }); i >= 0 {
		return all[i], nil
	}
	return nil, unknownAction(do)
}

func unknownAction(do string) error {
	return inputError{fmt.Errorf("unknown action %q for this page", cut(do, excerptSize))}
}

// letterTask returns the task that redrives or deletes the dead letters that the address selects,
// within the bounds that the confirmation put in the form.
func (h *handler) letterTask(r *http.Request, q queue, at address, a *action) (task, error) {
	dead, err := h.deadLetters(q)
	if err != nil {
		return nil, inputError{err}
	}
	if err := checkLetterAddress(r.URL.Query()); err != nil {
		return nil, inputError{err}
	}
	filter := at.letterFilter()
	filter.IDs = r.PostForm["pick"]
	if at.Letter != "" {
		filter = deadletter.Filter{IDs: []string{at.Letter}}
	}
	filter.AllowLoss = allowsLoss(r)
	if filter.Until, err = formTime(r, "before"); err != nil {
		return nil, err
	}
	return func(ctx context.Context, update func(tally)) error {
		return changeLetters(ctx, dead, filter, a, update)
	}, nil
}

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

func changeLetters(ctx context.Context, dead deadletter.Queue, filter deadletter.Filter, a *action, update func(tally)) error {
	change := deadletter.Redrive
	if a == deleteLetters {
		change = deadletter.Delete
	}
	progress := func(r deadletter.Result) { update(letterTally(r, 0)) }
	result, err := change(ctx, dead, filter, deadletter.Options{Preview: 1, Progress: progress})
	missing := 0
	if err == nil {
		missing = max(len(filter.IDs)-result.Done-result.Refused-result.Expired, 0)
	}
	update(letterTally(result, missing))
	return err
}

// checkLetterAddress rejects an address that looks like a selection of dead letters, but whose
// selection would be ignored.
func checkLetterAddress(query url.Values) error {
	if query.Has("job") || query.Has("pick") {
		return errors.New(`nothing was changed: select dead letters with "letter" in the address, or with "pick" in the form`)
	}
	at := readAddress(query)
	for _, f := range []figure{{"letter", at.Letter}, {"type", at.Type}, {"key", at.Key}, {"id", at.ID}, {"text", at.Text}, {"argument", at.Argument}, {"cause", at.Cause}} {
		if query.Has(f.Name) && f.Text == "" {
			return fmt.Errorf("nothing was changed: %q is empty in the address; give it a value or remove it", f.Name)
		}
	}
	return nil
}

var errLetterGone = errors.New("the dead letter had already been redriven or deleted")

// letterTally counts a result, and the selected dead letters that were missing from the queue.
func letterTally(r deadletter.Result, missing int) tally {
	t := tally{done: r.Done, expired: r.Expired, refused: r.Refused + missing, reasons: slices.Repeat([]error{errLetterGone}, missing)}
	for _, refusal := range r.Refusals {
		t.reasons = append(t.reasons, refusal.Err)
	}
	return t
}

// jobTask returns the task that changes the jobs that a confirmation selected: by their ids, or by
// the filter as of the time of the confirmation. It never changes more jobs than were confirmed.
func jobTask(r *http.Request, q queue, at address, a *action) (task, error) {
	selected, err := readSelection(r)
	if err != nil {
		return nil, err
	}
	change, err := readJobChange(r, at, a)
	if err != nil {
		return nil, err
	}
	filter := at.jobFilter()
	filter.AsOf = selected.asOf
	jobs := q.jobsAt(at)
	return func(ctx context.Context, update func(tally)) (err error) {
		ids := selected.ids
		if len(ids) == 0 {
			if ids, err = jobs.SelectJobs(ctx, filter); err != nil {
				return err
			}
			if err := selected.checkCount(len(ids)); err != nil {
				return err
			}
		}
		return changeJobs(ctx, jobs, ids, change, update)
	}, nil
}

// jobSelection is the jobs that the form of a confirmation names.
type jobSelection struct {
	ids       []string
	asOf      string // see sqlq.JobFilter
	confirmed int
}

func readSelection(r *http.Request) (jobSelection, error) {
	s := jobSelection{ids: r.PostForm["pick"], asOf: r.PostFormValue("before")}
	if len(s.ids) == 0 && s.asOf == "" {
		return s, inputError{errors.New("no jobs are selected")}
	}
	s.confirmed, _ = strconv.Atoi(r.PostFormValue("total")) // 0 if it is missing
	return s, nil
}

// checkCount returns an error if more jobs match than were confirmed.
func (s jobSelection) checkCount(matching int) error {
	if matching <= s.confirmed {
		return nil
	}
	return fmt.Errorf("nothing was changed: %s match now, but %s were confirmed; select and confirm them again, or pause the queue first",
		many(matching, "job"), number(s.confirmed))
}

func readJobChange(r *http.Request, at address, a *action) (change sqlq.JobChange, err error) {
	change = sqlq.JobChange{Action: sqlq.JobAction(a.Do), IfState: sqlq.JobState(at.State)}
	if a != setPriority {
		return change, nil
	}
	if change.Priority, err = strconv.Atoi(r.PostFormValue("priority")); err != nil {
		return change, inputError{fmt.Errorf("invalid priority %q: enter a whole number", cut(r.PostFormValue("priority"), excerptSize))}
	}
	return change, nil
}

func changeJobs(ctx context.Context, jobs sqlq.Browser, ids []string, change sqlq.JobChange, update func(tally)) error {
	change.Progress = func(r sqlq.JobResult) {
		t := tally{total: r.Total, done: r.Done, refused: r.Skipped + r.Failed}
		for _, e := range r.Errors {
			t.reasons = append(t.reasons, jobReason(e))
		}
		update(t)
	}
	result, err := jobs.ChangeJobs(ctx, ids, change)
	change.Progress(result)
	return err
}

var (
	errJobGone    = errors.New("the job had already finished or was cancelled")
	errJobRunning = errors.New("the job is running")
	errJobMoved   = errors.New("the job had changed its state")
)

// jobReason words the usual reasons without the job's id, so that a report can count them.
func jobReason(e sqlq.JobError) error {
	switch {
	case errors.Is(e.Err, sqlq.ErrNotFound):
		return errJobGone
	case errors.Is(e.Err, sqlq.ErrInFlight):
		return errJobRunning
	case e.Skipped:
		return errJobMoved
	}
	return e.Err
}
