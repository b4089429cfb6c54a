package schema

import "github.com/settlemq/settle"

// UniqueHeader keeps the unique key of a job, which a cancellation or a dead letter removes from its column. A resume
// takes the key again. Handlers and listings do not see the header.
const UniqueHeader = "x-settle-unique"

// RememberKey sets the headers in v to those of the message m with [UniqueHeader].
func (l *Layout) RememberKey(v *Values, m settle.Message) {
	if headers, fits := l.headersWith(m, UniqueHeader, v.Unique.Key); fits {
		v.Headers = headers
	}
}

// headersWith returns the stored headers of m with a further one, and whether the table can store them.
func (l *Layout) headersWith(m settle.Message, name, value string) (stored any, fits bool) {
	if m.Headers = m.Headers.Clone(); m.Headers == nil {
		m.Headers = make(settle.Headers, 1)
	}
	m.Headers[name] = value
	stored, err := EncodeHeaders(&m)
	return stored, err == nil && CheckSize(m.Body, stored) == nil && l.Misfit(RoleHeaders, stored) == nil
}
