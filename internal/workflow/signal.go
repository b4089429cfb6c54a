package workflow

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"reflect"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
)

// A signal, and each message of a mailbox, is a job in the queue that [SignalQueue] names. Its key is the id of its
// target, and its body is its value. It stays there until the target has read it, or it becomes a dead letter.

const (
	// SignalQueuePrefix begins the name of a queue of signals.
	SignalQueuePrefix = "settle.signal."
	// RoundHeader holds the round of a signal, if it has one.
	RoundHeader = "x-settle-signal-round"
	// StrictHeader marks a signal whose value must have exactly the fields of its type.
	StrictHeader = "x-settle-signal-strict"
	// ArgumentsHeader holds a digest of the target's arguments, if a debounce could still replace them.
	ArgumentsHeader = "x-settle-signal-arguments"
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
	Mailbox     bool   // it is a message, which has no round and may repeat
	Job         string // the target's id
	Value       []byte // JSON
	// Strict is for a value that a person has typed. The first value wins, so a misspelled field must not count.
	Strict bool

	// The other fields are set once the signal is stored.
	Row       string    // its own id; a delivery lacks it
	Inserted  time.Time // by the database's clock, or zero
	Unstamped bool      // it is delivered for the first time, and has no time of insertion
	Sent      time.Time // Inserted by this process's clock
	Arguments string    // see [ArgumentsHeader]
	Trace     string    // the sender's traceparent header
	Push      bool      // its job's worker may not read rows, so the delivery stores it in an open Await
	Replaced  bool      // a debounce has replaced the target since; see [Signal.WasReplaced]
}

// SignalOf returns the signal that a message in the queue of the named signal holds.
func SignalOf(name string, m settle.Message) Signal {
	return Signal{
		Name: name, Round: m.Headers.Get(RoundHeader), Job: m.Key, Value: m.Body, Strict: m.Headers.Get(StrictHeader) != "",
		Arguments: m.Headers.Get(ArgumentsHeader), Trace: fmt.Sprintf("%.100s", m.Headers.Get("traceparent")),
	}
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
	case s.Mailbox && s.Round != "":
		err = fmt.Errorf("%q is a mailbox, which has no rounds; omit the round", s.Name)
	case len(s.Value) > MaxSignalSize:
		err = fmt.Errorf("the signal's value has %d bytes, but at most %d fit; store it elsewhere and send a reference", len(s.Value), MaxSignalSize)
	}
	return settle.Permanent(err)
}

// Topic returns what a job waits for to receive the signal.
func (s Signal) Topic() steplog.Topic {
	return steplog.Topic{Name: s.Name, Round: s.Round, Mailbox: s.Mailbox}
}

// Entry returns the name under which the target stores the signal.
func (s Signal) Entry() string { return s.Topic().Entry() }

// Receiver is a worker's definition of a signal or a mailbox.
type Receiver struct {
	Name    string
	Mailbox bool
	Type    reflect.Type // of the values
}

// String describes the kind and the type.
func (r Receiver) String() string {
	if r.Mailbox {
		return fmt.Sprintf("mailbox of %v", r.Type)
	}
	return fmt.Sprintf("signal of %v", r.Type)
}

// Read returns a stored signal as its job receives it, or a permanent error if the value does not fit. The value stays
// the sender's JSON, because another worker's type may have further fields.
func (r Receiver) Read(s Signal) (Signal, error) {
	s.Mailbox = r.Mailbox
	var value json.RawMessage
	err := jsonvalue.Unmarshal(s.Value, "", &value)
	if err == nil {
		s.Value, err = jsontext.AppendFormat(nil, value)
	}
	if err == nil {
		err = jsonvalue.Unmarshal(s.Value, "", reflect.New(r.Type).Interface())
	}
	if err == nil && s.Strict {
		err = jsonvalue.CheckExact(s.Value, r.Type)
	}
	if err != nil {
		return s, settle.Permanent(fmt.Errorf("cannot decode the signal into %v: %w", r.Type, err))
	}
	return s, s.Check()
}

// IsLateFor reports whether the signal was inserted after the deadline of a wait.
func (s Signal) IsLateFor(wait steplog.Entry) bool { return s.Sent.After(wait.Until) }

// Ends returns an open wait as it is once it has received the signal.
func (s Signal) Ends(wait steplog.Entry, now time.Time) steplog.Entry {
	wait.Value = s.Value
	wait.Received = now.UTC()
	if wait.Kind == steplog.First {
		wait.From = s.Entry()
	}
	return wait
}

func digestOfArguments(job sqlq.Info) string {
	return fmt.Sprintf("%.12x", sha256.Sum256(job.Message.Body))
}

// WasReplaced reports whether a debounce has replaced the target since the signal was sent. created is the target's
// time of creation. WasReplaced calls get, which reads the target, only for a signal that preceded its first step.
func (s Signal) WasReplaced(created time.Time, get func() (sqlq.Info, error)) (bool, error) {
	// Plain SQL sets no header, but a replacement usually renews the time. SQLite's own times are whole milliseconds.
	if s.Arguments == "" {
		return !s.Inserted.IsZero() && s.Inserted.Add(time.Millisecond).Before(created), nil
	}
	job, err := get()
	for _, attempt := range job.History {
		if attempt.Outcome == string(sqlq.FinalDead) { // a redrive may have corrected the arguments
			return false, err
		}
	}
	return s.Arguments != digestOfArguments(job), err
}

// LookUp returns a log that has the entry with the signal's name, if a job has one. It reads a row only if the job has
// rows, and its column lacks the name. rows may be nil.
func (s Signal) LookUp(ctx context.Context, rows StepRows, job string, column steplog.Log) (log steplog.Log, err error) {
	if _, inColumn := column.FindSignal(s.Entry()); s.Mailbox || inColumn || rows == nil || column.Rows.Count == 0 {
		return column, nil
	}
	log.Entries, err = rows.Find(ctx, job, column.Rows.ID, s.Entry())
	return log, err
}

// IsNewTo reports whether a job can still receive the signal. log is the result of [Signal.LookUp], and
// hasEnded is true for a job that never runs again. IsNewTo returns false without an error if the job has
// received an equal value. Its errors are permanent.
func (s Signal) IsNewTo(log steplog.Log, hasEnded bool) (isNew bool, err error) {
	if isNew = s.Mailbox; !isNew {
		isNew, err = log.Accepts(s.Entry(), s.Value)
	}
	if isNew && hasEnded {
		return false, settle.Permanent(fmt.Errorf("%w: the job has ended without reading it", steplog.ErrTooLate))
	}
	return isNew, settle.Permanent(err)
}

// Progress is how far a signal has come after its delivery.
type Progress int

const (
	// Received means that the job has the value.
	Received Progress = iota
	// Unread means that the job will read the signal's row at its next wait for it.
	Unread
	// JobRuns is like Unread, but a worker holds the job, and may be about to store a wait.
	JobRuns
	// JobRunsAndWaits means that the signal must wake the job as soon as its worker has released it.
	JobRunsAndWaits
)
