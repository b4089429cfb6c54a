package schedule

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/bits"
	"time"
)

// This file has the start, the end and the spread of a stored schedule.
//
// A row's instants are stored without the offset of its spread, so that a new spread moves each of them
// without adding or removing any. The rules subtract the offset from the clock, and add it to what they return.

// spreadStep is the resolution of offsets. Rows with equal offsets share a batch.
const spreadStep = 100 * time.Millisecond

// offset returns how much later the row's instants are enqueued. Users plan with the result, so it must not
// change.
func (r *storedRow) offset() time.Duration {
	if r.spread <= 0 {
		return 0
	}
	sum := sha256.Sum256([]byte(r.name))
	share, _ := bits.Mul64(binary.BigEndian.Uint64(sum[:]), uint64(r.spread))
	return time.Duration(share).Truncate(spreadStep)
}

// reached returns the latest stored instant that is due at now.
func (r *storedRow) reached(now time.Time) time.Time { return now.Add(-r.offset()) }

// endsBefore reports whether a stored instant is after the end.
func (def storedDefinition) endsBefore(at time.Time) bool {
	return def.end != "" && at.After(def.end.orZero())
}

// startedWhen has the instants of a When from a start on. It ignores the end, so that a row knows where an
// extension continues.
type startedWhen struct {
	cachedWhen
	start time.Time
}

func (def storedDefinition) started(w cachedWhen) startedWhen {
	return startedWhen{w, def.start.orZero()}
}

func (s startedWhen) Next(after time.Time) time.Time {
	if interval, ok := s.When.(every); ok && !s.start.IsZero() {
		return interval.nextFrom(s.start, after)
	}
	if after.Before(s.start) {
		after = s.start.Add(-1)
	}
	return s.cachedWhen.Next(after)
}

// The latest years of a start and an end. Each instant must have a year of four digits.
const (
	maxStartYear = 9000
	maxEndYear   = 9999
)

// defineBounds validates the start, the end and the spread, and sets their columns.
func (s *Stored) defineBounds(def *storedDefinition) (err error) {
	switch {
	case s.Spread < 0:
		return invalidField("Spread", fmt.Sprintf("%v is negative", s.Spread), "use zero for none, or a positive duration")
	case !s.End.IsZero() && s.End.Before(s.Start):
		return invalidField("End", fmt.Sprintf("%s is before the start, %s", formatTime(s.End), formatTime(s.Start)), "use a later end, or none")
	}
	def.spread = s.Spread
	if def.start, err = storedBound("Start", s.Start, maxStartYear); err != nil {
		return err
	}
	def.end, err = storedBound("End", s.End, maxEndYear)
	return err
}

func storedBound(field string, at time.Time, maxYear int) (stamp, error) {
	switch year := at.UTC().Year(); {
	case at.IsZero():
		return "", nil
	case year < 1 || year > maxYear:
		return "", invalidField(field, fmt.Sprintf("the year %d is out of range", year), fmt.Sprintf("use a year from 1 to %d, or the zero time for none", maxYear))
	}
	return stamp(formatTime(at)), nil
}
