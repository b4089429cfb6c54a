// Package steplog defines the JSON in a job's Steps column. Package job writes it; the command, the
// web UI and package jobtest read it.
package steplog

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"
)

// MaxSize is the most bytes of the column.
const MaxSize = 1 << 20

// Store reads and writes the column of one delivery. Its errors match settle.ErrLeaseLost if the
// delivery no longer holds its job.
type Store interface {
	// Load returns the column, which is empty if the job has no steps.
	Load(ctx context.Context) ([]byte, error)
	// Replace writes the column in tx, an engine.Execer. If tx is nil, it commits before it returns.
	Replace(ctx context.Context, tx any, column []byte) error
}

// Source is implemented by the Native value of a delivery that may have steps.
type Source interface {
	// StepStore returns the delivery's Store, or nil if its table has no Steps column.
	StepStore() Store
}

// The kinds of entry.
const (
	Step  = "step"
	Loop  = "loop"
	Sleep = "sleep"
)

// Log holds the stored steps of one job, in the order in which they were first stored.
type Log struct {
	// Seed is a random text from which idempotency keys are derived. A row id would not do: it can
	// change in a redrive, and other tables have the same ids.
	Seed    string  `json:"seed"`
	Entries []Entry `json:"steps,omitempty"`
}

// Entry is one finished step, a loop that has finished at least one iteration, or a sleep.
type Entry struct {
	Name       string          `json:"name"`
	Kind       string          `json:"kind"`
	At         time.Time       `json:"at"`                   // when it was last stored
	Value      json.RawMessage `json:"value,omitempty"`      // the result or the cursor
	Iterations int             `json:"iterations,omitempty"` // finished iterations of a loop
	More       bool            `json:"more,omitempty"`       // the loop is unfinished
	Until      time.Time       `json:"until,omitzero"`       // the end of a sleep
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
	if i := l.index(name); i >= 0 {
		return l.Entries[i], true
	}
	return Entry{}, false
}

// With returns a copy of l in which e is appended, or replaces the entry of the same name.
func (l Log) With(e Entry) Log {
	l.Entries = slices.Clone(l.Entries)
	if i := l.index(e.Name); i >= 0 {
		l.Entries[i] = e
	} else {
		l.Entries = append(l.Entries, e)
	}
	return l
}

func (l Log) index(name string) int {
	return slices.IndexFunc(l.Entries, func(e Entry) bool { return e.Name == name })
}

// Status describes the entry to an operator.
func (e Entry) Status() string {
	switch {
	case e.Kind == Sleep && time.Until(e.Until) > 0:
		return "sleeps until " + e.Until.UTC().Format(time.RFC3339)
	case e.Kind == Sleep:
		return "slept until " + e.Until.UTC().Format(time.RFC3339)
	case e.More:
		return fmt.Sprintf("unfinished after iteration %d", e.Iterations)
	case e.Kind == Loop:
		return fmt.Sprintf("finished after iteration %d", e.Iterations)
	}
	return "finished"
}
