// Package steplog defines the JSON in a job's Steps column. Package job writes it; the command, the
// web UI and package jobtest read it.
package steplog

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
)

// MaxSize is the most bytes of the column.
const MaxSize = 1 << 20

// ErrInTransaction rejects a step in a handler that has a transaction.
var ErrInTransaction = fmt.Errorf("steps cannot run in a transactional or inbox handler, because its rollback would not undo them (%w); "+
	"use a queue and a handler without a transaction, and write to the database in job.StepTx", errors.ErrUnsupported)

// Store reads and writes the column of one delivery. Its errors match settle.ErrLeaseLost if the
// delivery no longer holds its job. Calls of Load and Swap must not overlap.
type Store interface {
	// Load returns the column. It may first store a seed for a job that has no steps.
	Load(ctx context.Context) ([]byte, error)
	// Swap writes the column if its [Head] is old, and returns its Head afterwards. It writes in tx, an
	// engine.Execer. If tx is nil, it commits before it returns.
	Swap(ctx context.Context, tx any, old string, column []byte) (head string, err error)
	// Retryable reports whether err, which may be nil, is an outage or a rejected login that the lease
	// has outlasted so far.
	Retryable(err error) bool
}

// Limiter is implemented by a [Store] that knows how slow its database is.
type Limiter interface {
	// Limit is like [context.WithTimeout], but allows a slow database more time.
	Limit(ctx context.Context, length time.Duration) (context.Context, context.CancelFunc)
}

// HeadLength is the number of characters in a [Head].
const HeadLength = 24

// Head returns the start of the column, which includes [Log].Revision.
func Head[T string | []byte](column T) string { return fmt.Sprintf("%.*s", HeadLength, column) }

// NewRevision returns a value for [Log].Revision.
func NewRevision() string { return rand.Text()[:12] }

// Source is implemented by the Native value of a delivery that may have steps.
type Source interface {
	// StepStore returns the delivery's Store, or nil if its table has no Steps column.
	StepStore() Store
}

// Resumer is implemented by the Native value of a delivery whose job may expire and have steps.
type Resumer interface {
	// Resumed reports whether the job has an expiry, and had stored a step before this delivery.
	Resumed() bool
}

// Resumed reports whether native is a [Resumer] whose job was resumed. Such a job is not dropped as expired.
func Resumed(native any) bool {
	r, ok := native.(Resumer)
	return ok && r.Resumed()
}

// The kinds of entry.
const (
	Step  = "step"
	Loop  = "loop"
	Sleep = "sleep"
)

// Log holds the stored steps of one job, in the order in which they were first stored.
type Log struct {
	// Revision is a random text that identifies one write. It must be the first field.
	Revision string `json:"rev,omitempty"`
	// Seed is the text from which idempotency keys are derived. It is stored, because a redrive can
	// change the values from which it was computed.
	Seed    string  `json:"seed"`
	Entries []Entry `json:"steps,omitempty"`
	// Begun has the scope of each step that has begun but has no entry, by name.
	Begun map[string]string `json:"begun,omitempty"`

	retired string // further members of Begun, as JSON with a comma after each
}

// Retired is the scope in [Log].Begun of a step whose entry was dropped with its iteration.
const Retired = "-"

// Retire returns a copy of l in whose JSON the names have the scope [Retired]. It encodes each name once,
// because a long loop has thousands.
func (l Log) Retire(names []string) Log {
	var members []byte
	for _, name := range names {
		quoted, _ := json.Marshal(name) // a string cannot fail
		members = append(append(members, quoted...), `:"`+Retired+`",`...)
	}
	l.retired += string(members)
	return l
}

// Encode returns the column.
func (l Log) Encode() ([]byte, error) {
	if l.retired == "" {
		return json.Marshal(l)
	}
	members, end := l.retired[:len(l.retired)-1], []byte("}")
	if len(l.Begun) > 0 {
		begun, _ := json.Marshal(l.Begun) // strings cannot fail
		members, end = l.retired, begun[1:]
	}
	l.Begun = nil
	start, err := json.Marshal(l)
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(start[:len(start)-1], `,"begun":{%s%s}`, members, end), nil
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

	// Earlier releases do not write these fields, and remove them when they store a step.
	Scope  string `json:"scope,omitempty"`  // the loop iteration that it belongs to, or "/"
	Parent string `json:"parent,omitempty"` // the Name of the enclosing step in that scope, if any

	Result json.RawMessage `json:"result,omitempty"` // the job's result, if the step has set it
	// Loss says which part of the result or cursor JSON has lost. Damaged then has the rest, and Value is
	// empty, so that a release without these fields cannot replay it.
	Loss    string          `json:"loss,omitempty"`
	Damaged json.RawMessage `json:"damaged,omitempty"`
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

// With returns a copy of l in which e is appended, or replaces the entry of the same name.
func (l Log) With(e Entry) Log {
	l.Entries = slices.Clone(l.Entries)
	if i := l.Index(e.Name); i >= 0 {
		l.Entries[i] = e
	} else {
		l.Entries = append(l.Entries, e)
	}
	return l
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
	case e.Loss != "":
		return "ran, but its result lost data in JSON"
	case e.More:
		return fmt.Sprintf("unfinished after iteration %d", e.Iterations)
	case e.Kind == Loop:
		return fmt.Sprintf("finished after iteration %d", e.Iterations)
	}
	return "finished"
}
