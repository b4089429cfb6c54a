// Package search matches the text that a user typed against messages. The text is never
// interpreted, so the result is the same on every backend.
package search

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
)

// DefaultTimeout is how long a search scans unless the caller sets a limit.
const DefaultTimeout = 2 * time.Second

// MaxFilter is the most bytes of one field of a filter.
const MaxFilter = 4096

// CheckLength returns a permanent error if one of a filter's fields is longer than [MaxFilter].
func CheckLength(fields ...string) error {
	for _, text := range fields {
		if len(text) > MaxFilter {
			return settle.Permanent(fmt.Errorf("the filter %.20q has %d bytes, but the limit is %d; search for a part of it", text, len(text), MaxFilter))
		}
	}
	return nil
}

// Text is a prepared search text.
type Text struct {
	forms [][]byte // the text as typed, and as it appears inside a JSON string
	exact bool     // the text is not UTF-8, so it has no case
}

// New prepares a search for text. The empty text matches everything.
func New(text string) Text {
	if !utf8.ValidString(text) {
		return Text{forms: [][]byte{[]byte(text)}, exact: true}
	}
	t := Text{forms: [][]byte{bytes.ToLower([]byte(text))}}
	for _, escapeHTML := range []bool{false, true} {
		var quoted bytes.Buffer
		enc := json.NewEncoder(&quoted)
		enc.SetEscapeHTML(escapeHTML)
		_ = enc.Encode(text) // a string always encodes
		form := bytes.ToLower(quoted.Bytes()[1 : quoted.Len()-len("\"\n")])
		if !slices.ContainsFunc(t.forms, func(f []byte) bool { return bytes.Equal(f, form) }) {
			t.forms = append(t.forms, form)
		}
	}
	return t
}

// In reports whether the text occurs in b, ignoring case.
func (t Text) In(b []byte) bool {
	if !t.exact {
		b = bytes.ToLower(b)
	}
	return slices.ContainsFunc(t.forms, func(form []byte) bool { return bytes.Contains(b, form) })
}

// InMessage reports whether the text occurs in cause, or in the body, type, key, ID, correlation ID
// or a header value of m.
func (t Text) InMessage(m *settle.Message, cause string) bool {
	for _, field := range [...]string{cause, m.Type, m.Key, m.ID, m.CorrelationID} {
		if field != "" && t.In([]byte(field)) {
			return true
		}
	}
	for name := range m.Headers {
		if t.In([]byte(m.Headers.Get(name))) {
			return true
		}
	}
	return t.In(m.Body)
}
