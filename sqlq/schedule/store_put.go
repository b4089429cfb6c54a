package schedule

import (
	"fmt"
	"slices"
	"time"
)

// This file has the rule by which Put and Sync change a row. It does no I/O and reads no clock.

// maxKept is the most due instants that a put keeps when it changes a schedule's times.
const maxKept = 1000

// put replaces the definition, and keeps the instants that are due.
func (r *storedRow) put(def storedDefinition, whens storedWhens, now time.Time) error {
	w := whens.get(def.times)
	old := *r
	if !old.hasDefinition(def) {
		if err := def.checkRuns(old.storedDefinition, w, now); err != nil {
			return err
		}
		r.storedDefinition = def
	}
	if r.paused {
		return r.pause(now)
	}
	times := def.started(w)
	listed, listErr := old.instants() // a put repairs the column
	// A smaller offset makes more of the old instants due, and none of the new.
	switch reached := latest(old.reached(now), r.reached(now)); {
	case len(listed) == 0:
		listed = append(listed, r.following(times, r.reached(now)))
	case listErr != nil, old.times != def.times, old.start != def.start, old.end != def.end && (old.endsBefore(reached) || def.endsBefore(reached)):
		kept, err := old.keptInstants(listed, whens.get(old.times), def, reached)
		if err != nil {
			return err
		}
		listed = append(kept, r.following(times, reached))
	}
	if listed[len(listed)-1].IsZero() {
		return invalidField("When", "it has no instant in the next eight years", "correct the expression")
	}
	if Missed(def.missed) == MissedNone {
		listed = r.rescue(listed, times, old.reached(now), r.reached(now))
	}
	r.plan(listed...)
	return nil
}

// hasDefinition reports whether a put of def changes nothing. A stored row may have no queueOrigin.
func (r *storedRow) hasDefinition(def storedDefinition) bool {
	if r.queueOrigin == queueUnknown {
		def.queueOrigin = queueUnknown
	}
	return r.storedDefinition == def
}

// checkRuns rejects a schedule that would run less often than it appears to, unless the previous
// definition has the same flaw.
func (def storedDefinition) checkRuns(previous storedDefinition, w cachedWhen, now time.Time) error {
	if err := checkStep(w.When); err != nil && def.times.expression != previous.times.expression {
		return err
	}
	if hold := def.hold(); hold > 0 && (def.times != previous.times || hold != previous.hold()) {
		return w.shortestGap(now).checkHold("Job", hold)
	}
	return nil
}

// keptInstants returns the row's instants up to reached that may still be enqueued under def. w has the
// row's times.
func (r *storedRow) keptInstants(listed []time.Time, w cachedWhen, def storedDefinition, reached time.Time) (kept []time.Time, err error) {
	for _, d := range []storedDefinition{r.storedDefinition, def} {
		if d.endsBefore(reached) {
			reached = d.end.orZero()
		}
	}
	if validateWhen(w.When) != nil { // only the listed instants are known
		return slices.DeleteFunc(listed, reached.Before), nil
	}
	old := timeline{listed: listed, When: r.started(w)}
	if Missed(def.missed) != MissedAll {
		kept, _ = due(old, MissedLast, old.start(), reached)
		return kept, nil
	}
	for at := listed[0]; !at.IsZero() && !at.After(reached); at = old.Next(at) {
		if kept = append(kept, at); len(kept) > maxKept {
			return nil, fmt.Errorf("more than %d missed instants would be lost; let a worker enqueue them first, or pause the schedule to drop them", maxKept)
		}
	}
	return kept, nil
}

// rescue handles a smaller offset, which makes the instants after from and up to to late. MissedNone would
// skip them, so they become one instant that is due now.
func (r *storedRow) rescue(listed []time.Time, w When, from, to time.Time) []time.Time {
	line := timeline{listed, w, r.end.orZero()}
	if first := line.Next(from); first.IsZero() || first.After(to) {
		return listed
	}
	return []time.Time{to, w.Next(to)}
}
