package symptom

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

// This file tells hung handlers from long jobs.
//
// Without LongestRun, a run is compared with the earlier runs of its type. Suppose that ten exports have
// completed, and the longest took 2 minutes. An export is then unusual after 6 minutes: three times as
// long, and at least After. Its queue can be stalled from then on. The export itself is hung only if it
// has no timeout; otherwise it is hung once it has ignored the timeout for the grace period.
//
// With fewer completions, as after a restart, the usual run time is unknown. A run with a timeout may then
// use all of it, and one without is hung after longestUnknown.
//
// A run that stores steps or changes its progress is not unusual. It may pause between those moves for
// After, or for three times its longest earlier pause.

// Call is a handler call that is running.
type Call struct {
	Token    any // identifies the call across checks
	Type, ID string
	Deadline time.Time // zero without a timeout
	Moves    int64     // changes of progress and writes of steps so far
	// StoredSteps reports that a write of steps is among the Moves.
	StoredSteps bool
	// Waits reports that the handler is in job.Wait for a job of its own queue.
	Waits bool
}

// run is a Call as the checks have seen it.
type run struct {
	Call
	since   time.Time     // the first check that saw it
	lasted  time.Duration // at the last check
	moved   time.Time     // the last check that saw Moves change, or zero
	pause   time.Duration // the longest time before such a change
	excused bool          // it would count as hung if it did not move
	unusual bool          // nothing says that it may take this long
	hung    string        // why it counts as hung, or empty

	keepsWaiting bool // Waits was set at the last two checks
}

const (
	minHistory     = 10 // completions from which a type's run time is known
	unusualFactor  = 3  // times the longest earlier run
	longestUnknown = time.Hour
)

// update records what a check sees.
func (r *run) update(c Call, now time.Time) {
	if c.Moves != r.Moves {
		r.pause = max(r.pause, now.Sub(cmp.Or(r.moved, r.since)))
		r.moved = now
	}
	r.keepsWaiting = r.Waits && c.Waits
	r.Call = c
	r.lasted = now.Sub(r.since)
}

// judge sets excused, unusual and hung. Movement excuses no run that exceeds a configured limit.
func (r *run) judge(t *jobType, limits Thresholds, now time.Time) {
	timed := !r.Deadline.IsZero()
	known := t.completed >= minHistory
	outlier := limits.LongestRun == 0 && r.lasted >= max(limits.After, unusualFactor*t.longest)
	moving := !r.moved.IsZero() && now.Sub(r.moved) < max(limits.After, unusualFactor*r.pause)
	r.excused = moving && outlier && !timed && (known || r.lasted >= longestUnknown)
	outlier = outlier && !moving
	switch {
	case timed && now.Sub(r.Deadline) >= limits.grace():
		r.hung = "and ignores its timeout"
	case limits.LongestRun > 0 && r.lasted > limits.LongestRun:
		r.hung = "longer than Attention.LongestRun"
	case outlier && !timed && known:
		r.hung = "far longer than earlier runs, and has no Timeout"
	case outlier && !timed && r.lasted >= longestUnknown:
		r.hung = "and has no Timeout"
	default:
		r.hung = ""
	}
	r.unusual = r.hung != "" || outlier && (known || !timed)
}

// checkHandlers updates q.running, and returns a finding for each type with hung handlers. The caller
// holds mu.
func (q *Queue) checkHandlers(s *State, now time.Time) (found []Finding) {
	returned := q.running
	q.running = make(map[any]run, len(s.Calls))
	oldest := make(map[string]run)
	counts := make(map[string]int)
	for _, c := range s.Calls {
		r, seen := returned[c.Token]
		delete(returned, c.Token)
		if !seen {
			r.since = now
		}
		r.update(c, now)
		t := q.typeOf(c.Type)
		r.judge(t, s.Thresholds, now)
		q.running[c.Token] = r
		if r.hung != "" {
			counts[t.name]++
			if r.lasted >= oldest[t.name].lasted {
				oldest[t.name] = r
			}
		}
	}
	for _, r := range returned {
		q.ended++                       // its settlement may still be under way
		if r.hung == "" && !r.excused { // otherwise it would hide later hangs for three times as long
			t := q.typeOf(r.Type)
			t.longest = max(t.longest, r.lasted)
		}
	}
	for name, r := range oldest {
		text := fmt.Sprintf("Handlers%s hang on %d of %d workers. The oldest has run for %v, %s.", ofType(name), counts[name], s.Workers, Elapsed(r.since, now), r.hung)
		found = append(found, Finding{Kind: Hung, Name: name, MessageID: r.ID, Since: r.since, Text: text})
	}
	return found
}

// HasLongRun reports whether the last two checks saw the same handler call.
func (q *Queue) HasLongRun() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.anyRun(isLong)
}

func isLong(r run) bool { return r.lasted > 0 }

// anyRun reports whether a running call matches. The caller holds mu.
func (q *Queue) anyRun(matches func(run) bool) bool {
	for _, r := range q.running {
		if matches(r) {
			return true
		}
	}
	return false
}

// LongRuns returns the calls that the last two checks saw, oldest first.
func (q *Queue) LongRuns() (calls []Call) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range slices.SortedFunc(maps.Values(q.running), func(a, b run) int { return a.since.Compare(b.since) }) {
		if isLong(r) {
			calls = append(calls, r.Call)
		}
	}
	return calls
}

// Interrupt records the calls that a drain cancels.
func (q *Queue) Interrupt(calls []Call) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.interrupted = calls
}

// TakeInterrupted returns the argument of Interrupt once.
func (q *Queue) TakeInterrupted() []Call {
	q.mu.Lock()
	defer q.mu.Unlock()
	calls := q.interrupted
	q.interrupted = nil
	return calls
}
