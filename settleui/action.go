package settleui

import (
	"fmt"
	"slices"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// button has the words for a change to jobs or dead letters.
type button struct {
	kind   action.Kind
	Verb   string // the label
	Ask    string // the request to confirm, with %s for the objects
	Noun   string
	Did    string
	Effect string
}

var (
	runNow = &button{
		kind: action.RunNow, Verb: "Run now", Ask: "Run %s now", Noun: "job", Did: "set to run now",
		Effect: "The jobs become due immediately, and run when a worker is free.",
	}
	runAgain = &button{
		kind: action.RunAgain, Verb: "Run again", Ask: "Run %s again", Noun: "job", Did: "enqueued again",
		Effect: "A copy of each job is enqueued with a new ID, so its effects are repeated, even with an inbox.",
	}
	setPriority = &button{
		kind: action.SetPriority, Verb: "Set priority", Ask: "Set the priority of %s", Noun: "job", Did: "reprioritized",
		Effect: "Jobs with a higher priority run first.",
	}
	cancelJobs = &button{
		kind: action.Cancel, Verb: "Cancel", Ask: "Cancel %s", Noun: "job", Did: "cancelled",
		Effect: "Cancelled jobs never run again unless you resume them or choose Run again. A running handler's context is cancelled.",
	}
	deleteJobs = &button{
		kind: action.Erase, Verb: "Delete", Ask: "Delete %s", Noun: "job", Did: "deleted",
		Effect: "The jobs are deleted permanently, with their results, steps and signals. This cannot be undone.",
	}
	redrive = &button{
		kind: action.Redrive, Verb: "Redrive", Ask: "Redrive %s", Noun: "dead letter", Did: "redriven",
		Effect: "The messages return to their queue and start again at attempt 1.",
	}
	deleteLetters = &button{
		kind: action.Delete, Verb: "Delete", Ask: "Delete %s", Noun: "dead letter", Did: "deleted",
		Effect: "The messages are deleted permanently. This cannot be undone.",
	}
)

// Do returns the form value of the button.
func (b *button) Do() string {
	if b.kind == action.Redrive {
		return "send back" // replicas of the last release send and accept this value
	}
	return string(b.kind)
}

// Danger reports whether the action cannot be undone.
func (b *button) Danger() bool { return b.kind.Destroys() }

// follows returns the states in which the action still applies to a job that the user has named in a
// state. A job that only becomes due is the same job, and so is a running one that now waits for a retry.
func (b *button) follows(state sqlq.JobState) sqlq.JobState {
	switch {
	case b == cancelJobs && state == sqlq.JobRunning:
		return sqlq.JobUnfinished
	case (b == cancelJobs || b == setPriority) && sqlq.JobWaiting.Includes(state):
		return sqlq.JobWaiting
	}
	return state
}

// actions returns the actions that apply to the jobs of q in a state.
func (q queue) actions(state string) (all []*button) {
	switch sqlq.JobState(state) {
	case "", sqlq.JobDead:
		return []*button{redrive, deleteLetters}
	case sqlq.JobWaiting, sqlq.JobScheduled, sqlq.JobRetrying:
		all = append(all, runNow)
	case sqlq.JobCompleted:
		return []*button{runAgain, deleteJobs}
	}
	if q.jobs.Table().Priority != "" && state != string(sqlq.JobRunning) {
		all = append(all, setPriority)
	}
	return append(all, cancelJobs)
}

// action returns the action with the form value do, if it applies to the list at.
func (q queue) action(at address, do string) (*button, error) {
	if !at.isDead() {
		if err := q.checkState(at.State); err != nil {
			return nil, err
		}
	}
	all := q.actions(at.State)
	if i := slices.IndexFunc(all, func(a *button) bool { return a.Do() == do }); i >= 0 {
		return all[i], nil
	}
	return nil, unknownAction(do)
}

func unknownAction(do string) error {
	return inputError{fmt.Errorf("unknown action %q for this page", cut(do, excerptSize))}
}
