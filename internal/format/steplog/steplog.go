// Package steplog defines the JSON in a job's Steps column. Package job writes it; the command, the
// web UI and package jobtest read it.
package steplog

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/record"
)

// MaxSize is the most bytes of the column.
const MaxSize = 1 << 20

// HeadLength is the number of characters in a [Head].
const HeadLength = 24

// Head returns the start of the column, which includes [Log].Revision.
func Head[T string | []byte](column T) string { return fmt.Sprintf("%.*s", HeadLength, column) }

// NewRevision returns a value for [Log].Revision.
func NewRevision() string { return rand.Text()[:12] }

// The kinds of entry.
const (
	Step  = "step"
	Loop  = "loop"
	Sleep = "sleep"
	// Await is a wait for a signal. It is named by [SignalName], and keeps the signal's value.
	Await = "await"
	// Signal is a signal that the handler has not awaited yet. Its entry later becomes an Await.
	Signal = "signal"
	// Children is a call of child jobs.
	Children = "children"
)

// Log holds the stored steps of one job, in the order in which they were first stored.
type Log struct {
	// Revision is a random text that identifies one write. It must be the first field.
	Revision string `json:"rev,omitempty"`
	// HasChildren reports that the job has started child jobs. It outlasts their entries.
	HasChildren bool `json:"children,omitempty"`
	// Resumed reports that a job with children was resumed or redriven since its worker last wrote the column.
	Resumed bool `json:"resumed,omitempty"`
	// Seed is the text from which idempotency keys are derived. It is stored, because a redrive can
	// change the values from which it was computed.
	Seed    string  `json:"seed"`
	Entries []Entry `json:"steps,omitempty"`
	// Begun has the scope of each step that has begun but has no entry, by name.
	Begun map[string]string `json:"begun,omitempty"`
}

// SQL reads and writes the first members of the column as text. Both are within its first FlagsLength characters.
const (
	HasChildrenText = `"children":true`
	ResumedText     = `"resumed":true`
	FlagsLength     = 60
)

// Retired is the scope in [Log].Begun of a step whose entry was dropped with its iteration.
const Retired = "-"

// Encode returns the column. Its error matches record.ErrTooLarge if the column exceeds [MaxSize].
func (l Log) Encode() (string, error) { return encode(l) }

// encode returns v as JSON in ASCII.
func encode(v any) (string, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return "", err
	}
	return record.EncodeValid(text, MaxSize)
}

// Entry is one finished step, a loop that has finished at least one iteration, a wait or a signal.
type Entry struct {
	Name       string          `json:"name"`
	Kind       string          `json:"kind"`
	At         time.Time       `json:"at"`                   // when it was last stored
	Value      json.RawMessage `json:"value,omitempty"`      // the result, the cursor or the signal
	Iterations int             `json:"iterations,omitempty"` // finished iterations of a loop
	More       bool            `json:"more,omitempty"`       // the loop is unfinished
	Until      time.Time       `json:"until,omitzero"`       // the end of a sleep, or the deadline of an Await

	// Earlier releases do not write these fields, and remove them when they store a step.
	Scope  string `json:"scope,omitempty"`  // the loop iteration that it belongs to, or "/"
	Parent string `json:"parent,omitempty"` // the Name of the enclosing step in that scope, if any

	Result json.RawMessage `json:"result,omitempty"` // the job's result, if the step has set it
	// Loss says which part of the result or cursor JSON has lost. Damaged then has the rest, and Value is
	// empty, so that a release without these fields cannot replay it.
	Loss    string          `json:"loss,omitempty"`
	Damaged json.RawMessage `json:"damaged,omitempty"`

	// WaitsAfter is the latest run that has stopped at this Await or Children.
	WaitsAfter Run `json:"waits_after,omitzero"`

	Received time.Time `json:"received,omitzero"`   // when the signal arrived
	TimedOut bool      `json:"timed_out,omitempty"` // the Await has ended without its signal

	Batch  string `json:"batch,omitempty"`  // of the children; empty if there are none
	Count  int    `json:"count,omitempty"`  // of the children
	Digest string `json:"digest,omitempty"` // of their arguments
	Revive bool   `json:"revive,omitempty"` // the job was resumed, and its failed children are yet to run again
}

// Parse decodes the column. An empty column is an empty log.
func Parse(column []byte) (l Log, err error) {
	if len(column) == 0 {
		return l, nil
	}
	if err := json.Unmarshal(column, &l); err != nil {
		return Log{}, fmt.Errorf("the stored steps are unreadable: %w", err)
	}
	return l, nil
}

// Find returns the entry with the name.
func (l Log) Find(name string) (Entry, bool) {
	if i := l.Index(name); i >= 0 {
		return l.Entries[i], true
	}
	return Entry{}, false
}

// Index returns the position of the entry with the name, or -1.
func (l Log) Index(name string) int {
	return slices.IndexFunc(l.Entries, func(e Entry) bool { return e.Name == name })
}

// Status describes the entry to an operator.
func (e Entry) Status() string {
	switch {
	case e.Kind == Sleep && time.Until(e.Until) > 0:
		return "sleeps until " + e.Until.UTC().Format(time.RFC3339)
	case e.Kind == Sleep:
		return "slept until " + e.Until.UTC().Format(time.RFC3339)
	case !e.Received.IsZero():
		return "received at " + e.Received.UTC().Format(time.RFC3339)
	case e.TimedOut:
		return "timed out at " + e.Until.UTC().Format(time.RFC3339)
	case e.Kind == Await:
		return "waits for its signal until " + e.Until.UTC().Format(time.RFC3339)
	case e.Kind == Children && e.Count == 1:
		return "started 1 child job"
	case e.Kind == Children:
		return fmt.Sprintf("started %d child jobs", e.Count)
	case e.Loss != "":
		return "ran, but its result lost data in JSON"
	case e.More:
		return fmt.Sprintf("unfinished after iteration %d", e.Iterations)
	case e.Kind == Loop:
		return fmt.Sprintf("finished after iteration %d", e.Iterations)
	}
	return "finished"
}
