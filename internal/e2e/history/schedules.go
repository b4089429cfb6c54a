package history

import (
	"slices"
	"time"
)

// This file has the rules for jobs that run once per clock period, or once per deploy.

// checkPeriods finds a second stored job with the key and the period of an earlier one, and a skipped
// job that has no such predecessor.
func checkPeriods(h *History, report report) {
	periodOf := func(m *message) string {
		if m.PeriodKey == "" || m.result == Aborted {
			return ""
		}
		return m.PeriodKey + " at " + m.Due.UTC().Truncate(h.Period).Format(time.RFC3339Nano)
	}
	for _, group := range groupBy(h.messages, periodOf) {
		first := group[0]
		if first.result == Duplicate {
			report(first.events, "message %d was skipped, but no job had the key %s", first.id, periodOf(first))
		}
		for _, m := range group[1:] {
			if first.result == Accepted && m.result == Accepted {
				report([]int{first.published, first.answered, m.published, m.answered}, "messages %d and %d both have the key %s", first.id, m.id, periodOf(m))
			}
		}
	}
}

// startWindow is how long one run at start serves the processes that start after it.
const startWindow = time.Minute

// LacksRunAtStart reports whether the workers have an entry with RunOnStart whose job has not run.
func (h *History) LacksRunAtStart() bool { return h.RunOnStart && !h.occurs(0, never, RunAtStart) }

// checkRunsAtStart finds a missing run at start, and two jobs that were enqueued within a minute.
func checkRunsAtStart(h *History, report report) {
	if h.LacksRunAtStart() {
		report([]int{h.processes[1].up}, "no job ran at start")
	}
	var earlier []int
	for at, e := range h.Events {
		if e.Kind != RunAtStart {
			continue
		}
		repeats := func(i int) bool {
			other := &h.Events[i]
			return other.Note != e.Note && e.Instant.Sub(other.Instant).Abs() < startWindow
		}
		if i := slices.IndexFunc(earlier, repeats); i >= 0 {
			report([]int{earlier[i], at}, "two jobs ran for starts within %v", startWindow)
		}
		earlier = append(earlier, at)
	}
}
