package schedule

import "time"

// When defines the instants at which an entry is published.
type When interface {
	// Next returns the first instant after the given time, or zero if there are no more. The result
	// must be the same in every process, whenever it is called.
	Next(after time.Time) time.Time
	// String describes the instants in at most 200 characters, and should not contain ": ". It is
	// stored in the table. If the string of a custom When changes, the entry restarts without a
	// backlog.
	String() string
}

// Every returns the instants that are multiples of d since 1970 UTC. Every(time.Hour) runs on the
// hour. d must be at least one second.
func Every(d time.Duration) When { return every(d) }

type every time.Duration

func (e every) String() string { return "every " + time.Duration(e).String() }

// Next implements [When]. An invalid interval has no instants.
func (e every) Next(after time.Time) time.Time { return e.nextFrom(time.Unix(0, 0), after) }

// nextFrom is like Next for the instants that begin at start.
func (e every) nextFrom(start, after time.Time) time.Time {
	d := time.Duration(e)
	if d < time.Second {
		return time.Time{}
	}
	for !start.After(after) { // it repeats, because Sub is limited to 292 years
		start = start.Add(max(after.Sub(start)/d, 1) * d)
	}
	return start.UTC()
}

// realInstant corrects an instant that was computed before the rules of w's time zone changed. It returns the
// nearest instant of w if that is later, and otherwise at, which then stands for the earlier one.
func realInstant(w When, at time.Time) time.Time {
	next := w.Next(at.Add(-1))
	if next.After(at) && w.Next(at.Add(-next.Sub(at)-1)).Equal(next) {
		return next
	}
	return at
}

// Missed selects what happens to instants that passed while no scheduler was running or the
// database was unavailable.
type Missed int

// The policies for missed instants.
const (
	MissedLast Missed = iota // publish the latest missed instant
	MissedAll                // publish every missed instant, in order
	MissedNone               // skip instants older than a minute
)

// missedAfter is how late an instant may be before it counts as missed.
const missedAfter = time.Minute

// maxSlots is the maximum number of instants in one transaction.
const maxSlots = 100

// due returns the instants to publish after last and up to now, and the entry's new last time.
// until is zero if no instant has passed. Unless missed is MissedAll, due searches backward from
// now, so that a long backlog is not enumerated.
func due(w When, missed Missed, last, now time.Time) (slots []time.Time, until time.Time) {
	next := w.Next(last)
	if next.IsZero() || next.After(now) {
		return nil, time.Time{}
	}
	if missed == MissedAll {
		for ; !next.IsZero() && !next.After(now) && len(slots) < maxSlots; next = w.Next(next) {
			slots = append(slots, next)
			until = next
		}
		return slots, until
	}
	for back := time.Minute; now.Add(-back).After(last); back *= 2 {
		if near := w.Next(now.Add(-back)); !near.IsZero() && !near.After(now) {
			next = near
			break
		}
	}
	for ; !next.IsZero() && !next.After(now); next = w.Next(next) {
		until = next
	}
	if missed == MissedNone && now.Sub(until) > missedAfter {
		return nil, until
	}
	return []time.Time{until}, until
}
