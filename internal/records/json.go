package records

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"
)

// checkUTF8 rejects JSON in a legacy encoding, which decoders would silently corrupt.
func checkUTF8(line []byte, number int) *Error {
	if utf8.Valid(line) {
		return nil
	}
	return &Error{number, "JSON is not valid UTF-8 (the file may be Windows-1252 or Latin-1)", "save the file as UTF-8"}
}

// readJSON reads format JSON. It holds the whole input, because only its end shows whether a leading
// array is the only value.
func readJSON(t *text, o Options, yield func(Record) bool) error {
	var data []byte
	for line, ok := t.next(); ok; line, ok = t.next() {
		if err := checkUTF8(line, t.line); err != nil {
			return err
		}
		if len(data)+len(line) > o.maxSize {
			return &Error{t.line, fmt.Sprintf("JSON input exceeds the limit of %d MiB", o.maxSize>>20), "convert it to JSON Lines and use -format jsonl"}
		}
		if len(bytes.TrimSpace(line)) > 0 {
			data = append(data, line...)
		}
		data = append(data, '\n')
	}
	if t.err != nil {
		return t.err
	}
	data = bytes.TrimRight(data, "\n")

	d := json.NewDecoder(bytes.NewReader(data))
	more := func() bool { return skipSpace(data, int(d.InputOffset())) < len(data) }
	if start := skipSpace(data, 0); start < len(data) && data[start] == '[' && json.Valid(data) {
		_, _ = d.Token() // the opening bracket
		more = d.More
	}
	line := 1
	counted := 0
	lineAt := func(offset int) int {
		line += bytes.Count(data[counted:offset], []byte("\n"))
		counted = offset
		return line
	}
	for position := 1; more(); position++ {
		var value json.RawMessage
		start := skipSpace(data, int(d.InputOffset()))
		if err := d.Decode(&value); err != nil {
			// Unmarshal gives an offset that is relative to the value.
			end := len(data)
			if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(data[start:], &value)); ok {
				end = start + max(int(syntax.Offset)-1, 0)
				err = syntax
			}
			return &Error{lineAt(end), "invalid JSON: " + err.Error(), ""}
		}
		var body bytes.Buffer
		_ = json.Compact(&body, value) // it is valid
		if !yield(Record{Body: body.Bytes(), Line: lineAt(int(d.InputOffset()) - len(value)), Position: position}) {
			return nil
		}
	}
	return nil
}

// skipSpace returns the offset of the first byte at or after offset that is not white space.
func skipSpace(data []byte, offset int) int {
	return len(data) - len(bytes.TrimLeft(data[offset:], " \t\n"))
}
