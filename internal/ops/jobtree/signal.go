package jobtree

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// This file sends signals, and finds those that have not reached their jobs.

// maxSignals limits the names of signals that a tree looks up, and the jobs of each in one state.
const maxSignals = 5

// IsSignalEntry reports whether the value of an entry is that of a signal.
func IsSignalEntry(e steplog.Entry) bool { return e.Kind == steplog.Await || e.Kind == steplog.Signal }

// Undelivered is the job that carries a signal.
type Undelivered struct {
	Signal string        `json:"signal"`
	Round  string        `json:"round,omitempty"`
	Queue  string        `json:"queue"`
	ID     string        `json:"job"`
	State  sqlq.JobState `json:"state"`
	Cause  string        `json:"cause,omitempty"`
}

// Text describes the signal and its state, without the cause.
func (u Undelivered) Text() string {
	if u.State == sqlq.JobDead {
		return waiting.DescribeSignal(u.Signal, u.Round) + " was rejected"
	}
	return waiting.DescribeSignal(u.Signal, u.Round) + " was sent, and is not delivered yet"
}

func (r Reader) readSignals(ctx context.Context, job string, log steplog.Log, t *Tree) error {
	var names []string
	for _, e := range log.Entries {
		if name, _ := steplog.SplitSignalName(e.Name); e.IsOpenAwait() && len(names) < maxSignals && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	for _, name := range names {
		for _, state := range []sqlq.JobState{sqlq.JobUnfinished, sqlq.JobDead} {
			found, err := r.signalJobs(ctx, job, name, state)
			if err != nil {
				return err
			}
			t.Undelivered = append(t.Undelivered, found...)
		}
	}
	return nil
}

// signalJobs returns some of the signals with a name that were sent to a job, and are in a state.
func (r Reader) signalJobs(ctx context.Context, job, name string, state sqlq.JobState) (all []Undelivered, err error) {
	queue := workflow.SignalQueue(name)
	page, err := r.Jobs.WithQueue(queue).Jobs(ctx, sqlq.JobQuery{
		JobFilter: sqlq.JobFilter{State: state, Key: job, DeadLetter: queue + action.DeadSuffix}, Limit: maxSignals, Preview: 1,
	})
	for _, j := range page.Jobs {
		all = append(all, Undelivered{name, j.Message.Headers.Get(workflow.RoundHeader), queue, j.ID, j.Status, j.Cause})
	}
	return all, err
}

// ErrHasSignal reports that a signal would have no effect, because the first value wins.
var ErrHasSignal = errors.New("the job has been sent this signal before, and keeps the first value")

// Signal is a signal that an operator has entered.
type Signal struct{ Name, Round, Value string }

// String describes the signal without its value.
func (s Signal) String() string { return waiting.DescribeSignal(s.Name, s.Round) }

func (s Signal) to(job string) workflow.Signal {
	return workflow.Signal{Name: s.Name, Round: s.Round, Job: job, Value: []byte(s.Value), Strict: true}
}

// Check returns an error if the name, the round or the value is invalid.
func (s Signal) Check() error {
	if err := s.to("").Check(); err != nil {
		return err
	}
	if !utf8.ValidString(s.Value) {
		return errors.New("the signal's value is not valid UTF-8")
	}
	if err := json.Unmarshal([]byte(s.Value), new(json.RawMessage)); err != nil {
		return fmt.Errorf(`the signal's value is not valid JSON (%w); write it as in {"OK":true}, or put text in double quotes`, err)
	}
	return nil
}

// Awaited returns the signals that a job waits for, without values. Any other signal is early, or misspelled.
func Awaited(job *sqlq.Job) (all []Signal) {
	log, _ := steplog.Parse(job.Steps) // Accepts reports unreadable steps
	for _, e := range log.Entries {
		if name, round := steplog.SplitSignalName(e.Name); e.IsOpenAwait() {
			all = append(all, Signal{Name: name, Round: round})
		}
	}
	return all
}

// Accepts returns nil if a job would receive a valid signal, and changes nothing. Its error is [ErrHasSignal], a
// permanent error that says why the job cannot receive the signal, or that of the database.
func (r Reader) Accepts(ctx context.Context, job *sqlq.Job, s Signal) error {
	if _, ok := r.Jobs.(workflow.Table); !ok || !hasSignals(r.Jobs.Table()) {
		return fmt.Errorf("%w: signals need a table with the columns of sqlq.Jobs; apply its migrations", errors.ErrUnsupported)
	}
	log, err := steplog.Parse(job.Steps)
	if err == nil {
		log, err = s.to(job.ID).LookUp(ctx, workflow.StepRowsOf(r.Jobs), job.ID, log)
	}
	if err != nil {
		return err
	}
	isNew, err := s.to(job.ID).IsNewTo(log, !CanReceive(job))
	if err != nil {
		return err
	}
	if !isNew {
		return ErrHasSignal
	}
	sent, err := r.signalJobs(ctx, job.ID, s.Name, sqlq.JobUnfinished)
	if slices.ContainsFunc(sent, func(u Undelivered) bool { return u.Round == s.Round }) {
		return ErrHasSignal
	}
	return err
}

// Send sends a signal that the job [Reader.Accepts].
func (r Reader) Send(ctx context.Context, job *sqlq.Job, s Signal) error {
	return workflow.Sender{To: r.Jobs}.Send(ctx, s.to(job.ID))
}

// hasSignals reports whether the jobs of a table can receive signals.
func hasSignals(t sqlq.Table) bool { return t.Steps != "" && t.Group != "" && t.Key != "" }

// CanReceive reports whether a job may still run, and so receive a signal.
func CanReceive(job *sqlq.Job) bool {
	return job.Processed.IsZero() || job.Final == sqlq.FinalCancelled
}
