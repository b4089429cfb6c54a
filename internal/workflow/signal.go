package workflow

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
)

// A signal is a job in the queue that [SignalQueue] names. Its key is the id of its target, and its body is its value.

const (
	// SignalQueuePrefix begins the name of a queue of signals.
	SignalQueuePrefix = "settle.signal."
	// RoundHeader holds the round of a signal, if it has one.
	RoundHeader = "x-settle-signal-round"
	// StrictHeader marks a signal whose value must have no field that its type lacks.
	StrictHeader = "x-settle-signal-strict"
	// MaxSignalSize is the most bytes of a signal's value.
	MaxSignalSize = 64 << 10
	// maxSignalName applies to the name and to the round, which together must fit the name of a step.
	maxSignalName = 100
)

// SignalQueue returns the queue that delivers a signal.
func SignalQueue(signal string) string { return SignalQueuePrefix + signal }

// IsSignalQueue reports whether a group holds signals or their dead letters.
func IsSignalQueue(group string) bool { return strings.HasPrefix(group, SignalQueuePrefix) }

// Signal is one value for one job.
type Signal struct {
	Name, Round string
	Job         string // the target's id
	Value       []byte // JSON
	// Strict is for a value that a person has typed. The first value wins, so a misspelled field must not count.
	Strict bool
}

// Check returns a permanent error if the signal's name, round or size is invalid.
func (s Signal) Check() error {
	invalid := func(text string) bool {
		return len(text) > maxSignalName || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl)
	}
	var err error
	switch {
	case s.Name == "" || invalid(s.Name) || strings.ContainsAny(s.Name, "/ ") || strings.HasSuffix(s.Name, ".dead"):
		err = fmt.Errorf(`the signal's name is invalid; use 1 to %d bytes of printable text without a slash, a space or the ending ".dead"`, maxSignalName)
	case invalid(s.Round):
		err = fmt.Errorf("the signal's round is invalid; use at most %d bytes of printable text", maxSignalName)
	case len(s.Value) > MaxSignalSize:
		err = fmt.Errorf("the signal's value has %d bytes, but at most %d fit; store it elsewhere and send a reference", len(s.Value), MaxSignalSize)
	}
	return settle.Permanent(err)
}

// Entry returns the name under which the target stores the signal.
func (s Signal) Entry() string { return steplog.SignalName(s.Name, s.Round) }

// LookUp returns a log that has the entry with the signal's name, if a job has one. It reads a row only if the job has
// rows, and its column lacks the name. rows may be nil.
func (s Signal) LookUp(ctx context.Context, rows StepRows, job string, column steplog.Log) (steplog.Log, error) {
	if rows == nil || column.Rows.Count == 0 || column.Index(s.Entry()) >= 0 {
		return column, nil
	}
	found, err := rows.Find(ctx, job, column.Rows.ID, s.Entry())
	for i := range found {
		if found[i].IsMark() { // a step has taken the name
			found[i] = steplog.Entry{Name: s.Entry(), Kind: steplog.Step}
		}
	}
	return steplog.Log{Entries: found}, err
}

// IsNewTo reports whether a job would store the signal. log is the result of [Signal.LookUp], and hasEnded
// is true for a job that never runs again. IsNewTo returns false without an error if the job already has a
// value. Its errors are permanent.
func (s Signal) IsNewTo(log steplog.Log, hasEnded bool) (bool, error) {
	isNew, err := log.Accepts(s.Entry())
	if isNew && hasEnded {
		return false, settle.Permanent(fmt.Errorf("%w: the job has ended", steplog.ErrTooLate))
	}
	return isNew, settle.Permanent(err)
}

// Table is a queue of a queue table, or the result of its In method.
type Table interface {
	settle.Publisher
	Table() sqlq.Table
	Get(ctx context.Context, id string) (sqlq.Info, error)
}

// Send enqueues a signal, unless its target already has one with that name and round.
func (s Signal) Send(ctx context.Context, to settle.Publisher) error {
	if err := s.Check(); err != nil {
		return err
	}
	table, ok := to.(Table)
	if !ok || table.Table().Steps == "" || table.Table().Group == "" {
		return settle.Permanent(fmt.Errorf("%w: a signal is sent through the app's table; pass a queue of the app, or the result of its In method", errors.ErrUnsupported))
	}
	target, err := table.Get(ctx, s.Job)
	if errors.Is(err, sqlq.ErrNotFound) {
		return fmt.Errorf("%w; pass the id that Enqueue has returned, after its transaction has committed or in that transaction", err)
	} else if err != nil {
		return err
	}
	// The steps of a newer release count as empty here. A process of that release decides at the delivery.
	log, err := steplog.Parse(target.Steps)
	if err != nil && !errors.Is(err, steplog.ErrNewerFormat) {
		return settle.Permanent(err)
	}
	if log, err = s.LookUp(ctx, StepRowsOf(to), target.ID, log); err != nil {
		return err
	}
	if isNew, err := s.IsNewTo(log, !target.Processed.IsZero() && target.Final != sqlq.FinalCancelled); !isNew {
		return err
	}
	// The unique key skips a later value while this one is undelivered, so that the first to commit wins.
	m := settle.Message{
		To: SignalQueue(s.Name), Type: s.Name, Key: target.ID, Body: s.Value, ContentType: "application/json",
		// The round is in hexadecimal, because a collation may ignore case.
		Unique: settle.Unique{Key: fmt.Sprintf("%s %x", target.ID, s.Round)}, Headers: settle.Headers{},
	}
	if s.Round != "" {
		m.Headers[RoundHeader] = s.Round
	}
	if s.Strict {
		m.Headers[StrictHeader] = "true"
	}
	return table.Publish(ctx, m)
}

// SignalOf returns the signal that a delivery from the queue of the named signal holds.
func SignalOf(name string, d *settle.Delivery) Signal {
	return Signal{Name: name, Round: d.Headers.Get(RoundHeader), Job: d.Key, Value: d.Body, Strict: d.Headers.Get(StrictHeader) != ""}
}
