package jobtree

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// This file sends signals and the messages of mailboxes, and finds those that their jobs have not read.

const (
	// maxSignals is how many unread signals of one name a tree lists, and how many rejected ones.
	maxSignals = 5
	// maxCompared is how many unread signals of one name are compared with a new one. Sending compares the others.
	maxCompared = 100
)

// IsSignalEntry reports whether the value of an entry is that of a signal.
func IsSignalEntry(e steplog.Entry) bool { return e.IsAwait() || e.Kind == steplog.Signal }

// Describe names a signal or a message.
func Describe(t steplog.Topic) string {
	if t.Mailbox {
		return fmt.Sprintf("a message for mailbox %q", t.Name)
	}
	return waiting.DescribeSignal(t.Name, t.Round)
}

// Undelivered is the row of a signal or a message that its job has not read.
type Undelivered struct {
	Signal string `json:"signal"`
	Round  string `json:"round,omitempty"`
	// Mailbox reports that the job's steps know the name as that of a mailbox.
	Mailbox bool          `json:"mailbox,omitempty"`
	Queue   string        `json:"queue"`
	ID      string        `json:"job"`
	State   sqlq.JobState `json:"state"`
	Cause   string        `json:"cause,omitempty"`
	Value   string        `json:"value"` // as it was sent, so it may be invalid JSON
}

// Text describes the signal and its state, without the cause.
func (u Undelivered) Text() string {
	what := Describe(steplog.Topic{Name: u.Signal, Round: u.Round, Mailbox: u.Mailbox})
	if u.State == sqlq.JobDead {
		return what + " was rejected"
	}
	return what + " is unread"
}

func (r Reader) readSignals(ctx context.Context, job *sqlq.Job, t *Tree) (err error) {
	table := action.InspectorOf(r.Jobs)
	if table == nil || workflow.IsSignalQueue(job.Group) {
		return nil
	}
	var rows []sqlq.Job
	rows, t.UndeliveredOmitted, err = table.Signals(ctx, job.ID, maxSignals)
	for _, row := range rows {
		queue := strings.TrimSuffix(row.Group, action.DeadSuffix)
		s := workflow.SignalOf(strings.TrimPrefix(queue, workflow.SignalQueuePrefix), row.Message)
		isMailbox, _ := t.Steps.kindOf(s.Name)
		t.Undelivered = append(t.Undelivered, Undelivered{s.Name, s.Round, isMailbox, queue, row.ID, row.Status, row.Cause, string(s.Value)})
	}
	return err
}

// kindOf reports whether a name is that of a mailbox. isKnown is false unless the job waits or has waited for it.
func (s Steps) kindOf(name string) (isMailbox, isKnown bool) {
	for _, e := range slices.Backward(s.Entries) {
		for _, topic := range e.Awaited() {
			if topic.Name == name {
				return topic.Mailbox, true
			}
		}
	}
	return false, false
}

// Awaited returns the signals and mailboxes of the open waits, each once.
func (s Steps) Awaited() (all []steplog.Topic) {
	for _, e := range s.Entries {
		for _, topic := range e.Awaited() {
			if e.IsOpenAwait() && !slices.Contains(all, topic) {
				all = append(all, topic)
			}
		}
	}
	return all
}

// ErrRepeated reports that a signal would have no effect. That is no failure.
var ErrRepeated = errors.New("the job was already sent this signal with the same value")

// Signal is a signal or a message that an operator has entered.
type Signal struct {
	steplog.Topic
	Value string
}

// String describes the signal without its value.
func (s Signal) String() string { return Describe(s.Topic) }

func (s Signal) to(job string) workflow.Signal {
	return workflow.Signal{Name: s.Name, Round: s.Round, Mailbox: s.Mailbox, Job: job, Value: []byte(s.Value), Strict: true}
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

// Prepare checks that a job would receive a valid signal, and changes nothing. It sets s.Mailbox if the job's steps say
// that the name is a mailbox. doubt is a sentence if the name or the round may be misspelled.
//
// The error is [ErrRepeated], a permanent error that says why the job cannot receive the signal, or that of
// the database.
func (r Reader) Prepare(ctx context.Context, job *sqlq.Job, s *Signal) (doubt string, err error) {
	if _, ok := r.Jobs.(workflow.Table); !ok || !hasSignals(r.Jobs.Table()) {
		return "", fmt.Errorf("%w: signals need a table with the columns of sqlq.Jobs; apply its migrations", errors.ErrUnsupported)
	}
	steps := r.Steps(ctx, job)
	if steps.Err != nil {
		return "", steps.Err
	}
	isMailbox, isKnown := steps.kindOf(s.Name)
	if s.Mailbox && isKnown && !isMailbox {
		return "", settle.Permanent(fmt.Errorf("the job knows %q as a signal, not as a mailbox; send it as a signal", s.Name))
	}
	s.Mailbox = s.Mailbox || isMailbox
	if err := r.accepts(ctx, job, s.to(job.ID)); err != nil {
		return "", err
	}
	var awaited []string
	for _, topic := range steps.Awaited() {
		awaited = append(awaited, Describe(topic))
	}
	switch {
	case isMailbox, slices.Contains(awaited, s.String()):
		return "", nil
	case len(awaited) == 0:
		return fmt.Sprintf("The job does not wait for %v, or for any other signal. Check the name and the round.", s), nil
	}
	return fmt.Sprintf("The job does not wait for %v; it waits for %s.", s, strings.Join(awaited, ", or for ")), nil
}

// accepts returns the error of [Reader.Prepare] once the kind of the signal is known.
func (r Reader) accepts(ctx context.Context, job *sqlq.Job, s workflow.Signal) error {
	if err := s.Check(); err != nil {
		return err
	}
	// The job may read a signal at any moment, so its steps are read after the unread signals.
	page, err := r.Jobs.WithQueue(workflow.SignalQueue(s.Name)).Jobs(ctx, sqlq.JobQuery{State: sqlq.JobUnfinished, Key: job.ID, Limit: maxCompared})
	if err != nil {
		return err
	}
	current, err := r.Jobs.(workflow.Table).Get(ctx, job.ID)
	if err != nil {
		return err
	}
	job = &sqlq.Job{Info: current}
	log, err := steplog.Parse(job.Steps)
	if err == nil {
		log, err = s.LookUp(ctx, workflow.StepRowsOf(r.Jobs), job.ID, log)
	}
	if err != nil {
		return err
	}
	switch isNew, err := s.IsNewTo(log, !CanReceive(job)); {
	case err != nil, s.Mailbox:
		return err
	case !isNew:
		return ErrRepeated
	}
	for _, row := range page.Jobs {
		unread := workflow.SignalOf(s.Name, row.Message)
		unread.Inserted = row.Published
		isReplaced, _ := unread.WasReplaced(job.Published, func() (sqlq.Info, error) { return job.Info, nil }) // it has no other error
		switch {
		case unread.Round != s.Round, isReplaced:
		case steplog.DigestOf(unread.Value) == steplog.DigestOf(s.Value):
			return ErrRepeated
		default:
			return settle.Permanent(steplog.ErrConflict)
		}
	}
	return nil
}

// Send sends a signal that has passed [Reader.Prepare].
func (r Reader) Send(ctx context.Context, job *sqlq.Job, s Signal) error {
	return workflow.Sender{To: r.Jobs}.Send(ctx, s.to(job.ID))
}

// hasSignals reports whether the jobs of a table can receive signals.
func hasSignals(t sqlq.Table) bool { return t.Steps != "" && t.Group != "" && t.Key != "" }

// CanReceive reports whether a job may still run, and so receive a signal.
func CanReceive(job *sqlq.Job) bool {
	return job.Processed.IsZero() || job.Final == sqlq.FinalCancelled
}
