// Package steplog defines how the steps of a job are stored: as JSON in its Steps column, and in the rows of
// a side table. Package history decides what to store; the command, the web UI and package jobtest read it.
package steplog

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/settlemq/settle/internal/format/record"
)

// MaxSize is the most bytes of the column.
const MaxSize = 1 << 20

// Newest is the newest format that this code reads.
//
// Format 1 keeps all entries in the column, as an array. Format 2 adds rows, and the entries for which
// [Entry.Format] is 2. Its member "steps" is an object, so that a reader of format 1 fails instead of
// dropping what it does not know.
const Newest = 2

// ErrNewerFormat reports a column whose format is above [Newest].
var ErrNewerFormat = errors.New("a newer release of settle has stored the job's steps")

// HeadLength is the number of characters in a [Head].
const HeadLength = 24

// Head returns the start of the column, which includes [Header].Revision.
func Head[T string | []byte](column T) string { return fmt.Sprintf("%.*s", HeadLength, column) }

// NewRevision returns a value for [Header].Revision.
func NewRevision() string { return rand.Text()[:12] }

// Header has the first members of the column.
type Header struct {
	// Revision is a random text that identifies one write. It must be the first field.
	Revision string `json:"rev,omitempty"`
	// HasChildren reports that the job has started child jobs. It outlasts their entries.
	HasChildren bool `json:"children,omitempty"`
	// Resumed reports that the job was resumed or redriven since its worker last wrote the column. Only a
	// job with children or a Format gets this flag.
	Resumed bool `json:"resumed,omitempty"`
	// Format is the number of the format, or 0 for format 1.
	Format int `json:"format,omitempty"`
	// Seed is the text from which idempotency keys are derived. It is stored, because a redrive can
	// change the values from which it was computed.
	Seed string `json:"seed"`
	// Version is that of the worker which stored the seed; see job.Version. 0 means 1. It is stored behind the
	// members that SQL reads.
	Version int `json:"-"`
}

// Begin sets the seed and the version of a job that makes its first call.
func (h *Header) Begin(seed string, version int) {
	h.Seed = seed
	if version > 1 {
		h.Version = version
		h.Format = 2
	}
}

// SQL reads and writes the header as text. It finds these within the first FlagsLength characters, except
// FormatText behind both other flags.
const (
	HasChildrenText = `"children":true`
	ResumedText     = `"resumed":true`
	FormatText      = `"format":`
	FlagsLength     = 60
)

// Log is the content of the column.
type Log struct {
	Header
	// Entries are in the order in which they were first stored. Open waits are always among them.
	Entries []Entry
	// Marks are the entries of the kinds [Begun] and [Retired], which only a worker needs.
	Marks []Entry
	// Rows refers to the job's other entries and marks.
	Rows Rows
}

// Rows identifies the rows of a job in the side table.
type Rows struct {
	ID    string `json:"id,omitempty"` // random; rows of the job with another ID are ignored
	Count int    `json:"rows,omitempty"`
}

// column is the stored form of a Log. S is []Entry in format 1, and steps in format 2.
type column[S any] struct {
	Header
	Steps S `json:"steps,omitzero"`
	// Begun has the marks of format 1: the scope of each name, or retiredScope.
	Begun map[string]string `json:"begun,omitempty"`
}

type steps struct {
	// Kind is [Step] if there are rows or a [First]. SQL searches for that text to find a job that has stored a step.
	Kind string `json:"kind,omitempty"`
	Rows
	Version int     `json:"version,omitempty"`
	Entries []Entry `json:"entries,omitempty"`
}

const retiredScope = "-"

// Encode returns the column. Its error matches record.ErrTooLarge if the column exceeds [MaxSize].
func (l Log) Encode() (string, error) {
	text, err := json.Marshal(l.stored())
	if err != nil {
		return "", err
	}
	return record.EncodeValid(text, MaxSize)
}

func (l Log) stored() any {
	if l.Format > 1 {
		s := steps{Rows: l.Rows, Version: l.Version, Entries: slices.Concat(l.Entries, l.Marks)}
		if l.Rows.Count > 0 || slices.ContainsFunc(l.Entries, func(e Entry) bool { return e.Kind == First }) {
			s.Kind = Step
		}
		return column[*steps]{Header: l.Header, Steps: &s}
	}
	c := column[[]Entry]{Header: l.Header, Begun: make(map[string]string, len(l.Marks))}
	for _, e := range l.Entries {
		e.Position = 0
		c.Steps = append(c.Steps, e)
	}
	for _, mark := range l.Marks {
		c.Begun[mark.Name] = cmp.Or(mark.Scope, retiredScope)
	}
	return c
}

// Parse decodes the column. An empty column is an empty log.
func Parse(stored []byte) (Log, error) {
	if len(stored) == 0 {
		return Log{}, nil
	}
	var c column[json.RawMessage]
	var s steps
	err := json.Unmarshal(stored, &c)
	switch {
	case c.Format > Newest:
		return Log{}, fmt.Errorf("%w, in format %d; upgrade this program", ErrNewerFormat, c.Format)
	case err != nil, c.Steps == nil:
	case c.Format > 1:
		err = json.Unmarshal(c.Steps, &s)
	default:
		err = json.Unmarshal(c.Steps, &s.Entries)
	}
	if err != nil {
		return Log{}, fmt.Errorf("the stored steps are unreadable: %w", err)
	}
	l := Log{Header: c.Header, Rows: s.Rows}
	l.Version = s.Version
	l.Entries = s.Entries[:0] // Add filters them in place
	l.Add(s.Entries...)
	for _, name := range slices.Sorted(maps.Keys(c.Begun)) {
		if scope := c.Begun[name]; scope == retiredScope {
			l.Add(Entry{Name: name, Kind: Retired})
		} else {
			l.Add(Entry{Name: name, Kind: Begun, Scope: scope})
		}
	}
	return l, nil
}

// Add appends each entry to Entries or Marks.
func (l *Log) Add(entries ...Entry) {
	for _, e := range entries {
		if e.IsMark() {
			l.Marks = append(l.Marks, e)
		} else {
			l.Entries = append(l.Entries, e)
		}
	}
}

// Find returns the entry with the name, if it is among Entries.
func (l Log) Find(name string) (Entry, bool) {
	if i := l.Index(name); i >= 0 {
		return l.Entries[i], true
	}
	return Entry{}, false
}

// Index returns the index of the entry with the name, or -1.
func (l Log) Index(name string) int {
	return slices.IndexFunc(l.Entries, func(e Entry) bool { return e.Name == name })
}
