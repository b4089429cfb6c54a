// Package records splits a file into message bodies. It accepts UTF-8, and UTF-16 with a byte order
// mark, and rejects input that it would have to guess about.
//
// A format error can surface after earlier records were returned. A caller that must not act on a
// bad file reads it to the end first.
package records

import (
	"fmt"
	"io"
	"iter"
)

// MaxSize is the largest line, and the largest input in format JSON, in bytes.
const MaxSize = 256 << 20

// Format says how the input is split.
type Format string

const (
	// Auto reads one record per line. Either every line is a JSON object or none is. It also rejects
	// input that looks like broken or multi-line JSON.
	Auto Format = "auto"
	// Lines reads one record per line, whatever the line contains.
	Lines Format = "lines"
	// JSONLines reads one JSON value per line.
	JSONLines Format = "jsonl"
	// JSON reads a sequence of JSON values in any layout, and compacts each. If the input is a single
	// array, its elements are the records.
	JSON Format = "json"
)

// Usage describes the -format flag.
const Usage = "input `FORMAT`: lines (any text), jsonl (one JSON value per line), json (an array, or pretty-printed values), or auto (lines; all are JSON objects, or none is)"

// Options configures Read.
type Options struct {
	// Format is how the input is split. Empty means Auto.
	Format Format
	// RequireJSON rejects a record that is not a JSON value, in every format.
	RequireJSON bool

	maxSize int // overrides MaxSize in tests
}

// Record is one message body.
type Record struct {
	Body []byte // owned by the caller
	Line int    // where it starts, from 1
	// Position increases with each record, so that a caller can resume. It is Line, except in format
	// JSON, where records can share a line and are numbered from 1.
	Position int
}

// Error reports malformed or ambiguous input.
type Error struct {
	Line   int
	Reason string
	Fix    string // may be empty
}

func (e *Error) Error() string {
	if e.Fix == "" {
		return fmt.Sprintf("line %d: %s", e.Line, e.Reason)
	}
	return fmt.Sprintf("line %d: %s; %s", e.Line, e.Reason, e.Fix)
}

// ParseFormat returns the format that a -format flag names.
func ParseFormat(name string) (Format, error) {
	switch f := Format(name); f {
	case Auto, Lines, JSONLines, JSON:
		return f, nil
	}
	return "", fmt.Errorf("unknown -format %q; use auto, lines, jsonl or json (json also reads an array)", name)
}

// Read returns the records of r, without blank lines. The sequence ends after the first error, which
// is an [*Error] unless reading r failed.
func Read(r io.Reader, o Options) iter.Seq2[Record, error] {
	if o.Format == "" {
		o.Format = Auto
	}
	if o.maxSize == 0 {
		o.maxSize = MaxSize
	}
	return func(yield func(Record, error) bool) {
		read := readLines
		if o.Format == JSON {
			read = readJSON
		}
		if err := read(newText(r, o), o, func(r Record) bool { return yield(r, nil) }); err != nil {
			yield(Record{}, err)
		}
	}
}
