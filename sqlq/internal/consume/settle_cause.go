package consume

import (
	"errors"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file fits the cause of a verdict into the table's Cause column.

// fit is how much of a cause is stored with a verdict.
type fit uint8

const (
	fitAll   fit = iota // as much as the column appears to hold
	fitShort            // a short ASCII prefix
	fitNone
)

// shortBytes is what fitShort keeps.
const shortBytes = 50

// markedCause returns the cause of a verdict, after the mark of a row that waits in place.
func (s *core) markedCause(j *job) error {
	e := s.event(j)
	cause := j.s.Verdict.Cause
	if !e.InPlace() {
		return cause
	}
	attempt := j.row.flight.Fence().Attempt
	if j.resetsAttempts(e) {
		attempt = afterFirstClaim
	}
	mark := schema.Mark(s.layout, e, attempt)
	if cause != nil {
		mark += cause.Error()
	}
	if mark == "" {
		return nil
	}
	return errors.New(mark)
}

// causeOf returns the value of the Cause column for a row's verdict.
func (s *core) causeOf(j *job, cause error) any {
	column := s.layout.Column(schema.RoleCause)
	if cause == nil || j.fit == fitNone {
		return schema.EmptyValue(column)
	}
	width := func(c rune) int { return schema.DialectOf(s.layout).Width(column, c) }
	bytes := column.Bytes
	if j.fit == fitShort {
		bytes = shortBytes
		width = func(c rune) int {
			if c < ' ' || c > '~' {
				return 0
			}
			return 1
		}
	}
	return schema.TruncateText(cause.Error(), column.Length, bytes, width)
}
