// Package search matches the text that a user typed against messages. The text is never
// interpreted, so the result is the same on every backend.
package search

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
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
	forms [][]byte // the text as typed, and with its \u escapes decoded
	exact bool     // the text is not UTF-8, so it has no case
}

// New prepares a search for text. The empty text matches everything.
func New(text string) Text {
	if !utf8.ValidString(text) {
		return Text{forms: [][]byte{[]byte(text)}, exact: true}
	}
	t := Text{forms: [][]byte{bytes.ToLower([]byte(text))}}
	if strings.Contains(text, `\u`) { // it was copied from JSON, which a database may store decoded
		t.forms = append(t.forms, bytes.ToLower(unescape([]byte(text))))
	}
	return t
}

// maxNesting is how often escapes are decoded: for JSON, and for JSON inside one of its strings.
const maxNesting = 2

// In reports whether the text occurs in b, ignoring case. Any of its characters may be a JSON escape in b.
func (t Text) In(b []byte) bool {
	if t.exact {
		return bytes.Contains(b, t.forms[0])
	}
	for level := 0; ; level++ {
		lower := bytes.ToLower(b)
		if slices.ContainsFunc(t.forms, func(form []byte) bool { return bytes.Contains(lower, form) }) {
			return true
		}
		if level == maxNesting || bytes.IndexByte(b, '\\') < 0 {
			return false
		}
		b = unescape(b)
	}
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
