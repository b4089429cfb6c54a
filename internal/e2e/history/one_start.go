package history

import (
	"slices"

	"github.com/settlemq/settle"
)

// This file has the rule for messages whose attempt limit is 1.

// checkOneStart finds such a message that starts again without a snooze or a redrive, and any message that
// is dead-lettered as interrupted without a reason.
func checkOneStart(h *History, report report) {
	for _, m := range h.messages {
		single := h.OneStart && h.attemptLimit(m) == 1
		for _, at := range m.events {
			if e := &h.Events[at]; e.Kind == Dead && e.causedBy(settle.ErrInterrupted) && (!single || !h.mayBeInterrupted(m, at)) {
				report(h.story(m, at), "message %d was dead-lettered as interrupted, but should have run", m.id)
				break
			}
		}
		for i := 1; single && i < len(m.runs); i++ {
			before, r := m.runs[i-1], m.runs[i]
			snoozed := h.outcome(before) == Snooze || h.stoppedBetweenSteps(before)
			// A stalled process can start its delivery after a redrive.
			stalled := h.first(m, Redrive) < r.start && (h.fenced(before) || h.fenced(r))
			if !snoozed && !stalled && h.lifeStart(m, r.start) < before.start && !h.takenByRelease(m, r.start) {
				report(h.story(m, r.start), "message %d started twice with an attempt limit of 1", m.id)
			}
		}
	}
}

// mayBeInterrupted reports whether a fault or a cancelled handler precedes a position.
func (h *History) mayBeInterrupted(m *message, at int) bool {
	return h.disturbed(m.published, at) || slices.ContainsFunc(m.runs, func(r *run) bool { return h.event(r.returned).Interrupted })
}

// stoppedBetweenSteps reports whether a router snoozed a run that was cancelled before its next step.
func (h *History) stoppedBetweenSteps(r *run) bool {
	return h.event(r.returned).Interrupted && h.outcome(r) == Retry && h.event(r.settled).Outcome == Snooze
}

// takenByRelease reports whether a process of the last release has had m up to a position.
func (h *History) takenByRelease(m *message, at int) bool {
	return slices.ContainsFunc(m.eventsUntil(at), func(i int) bool {
		e := &h.Events[i]
		return (e.Kind == Start || e.Kind == Refuse || e.Kind == Settled) && h.processes[e.Process].released
	})
}
