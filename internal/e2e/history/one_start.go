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
		if h.OneStartInDrain && h.attemptLimit(m) == 1 {
			h.checkOneStartInDrain(m, report)
			continue
		}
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
			if !snoozed && !stalled && h.lifeStart(m, r.start) < before.start {
				report(h.story(m, r.start), "message %d started twice with an attempt limit of 1", m.id)
			}
		}
	}
}

// checkOneStartInDrain applies the rule to a message that a crash or an outage may repeat.
func (h *History) checkOneStartInDrain(m *message, report report) {
	for _, at := range m.events {
		if e := &h.Events[at]; e.Kind == Dead && e.causedBy(settle.ErrInterrupted) && (h.first(m, Start) > at || !h.mayBeInterrupted(m, at)) {
			report(h.story(m, at), "message %d was dead-lettered as interrupted, but should have run", m.id)
			break
		}
	}
	for i, r := range m.runs {
		switch settled := h.event(r.settled); {
		case h.outcome(r) == Snooze:
		case settled.Outcome == Release:
			report(h.story(m, r.settled), "message %d was released after its only start", m.id)
		case settled.Outcome == DeadLetter && settled.Err == "" && i+1 < len(m.runs):
			if next := m.runs[i+1].start; h.first(m, Redrive) > next && !h.mayHaveCopy(r, next) {
				report(h.story(m, next), "message %d started twice with an attempt limit of 1", m.id)
			}
		}
	}
}

// mayHaveCopy reports whether the broker may deliver the message of r at a position, although r has
// dead-lettered it. A drain whose deadline passes is recorded as the kill of its process, but that
// process still closes its session. So a kill before the settlement is no excuse.
func (h *History) mayHaveCopy(r *run, at int) bool {
	process := h.Events[r.start].Process
	return r.Relayed || h.DuplicatesRetries && r != r.runs[0] || slices.ContainsFunc(h.faults, func(f fault) bool {
		drain := f.kind == Kill && f.process == process && f.from < r.returned && h.event(r.returned).Interrupted
		return !drain && h.overlaps(f, r.published, at)
	})
}

// mayBeInterrupted reports whether a fault or a cancelled handler precedes a position.
func (h *History) mayBeInterrupted(m *message, at int) bool {
	return h.disturbed(m.published, at) || slices.ContainsFunc(m.runs, func(r *run) bool { return h.event(r.returned).Interrupted })
}

// stoppedBetweenSteps reports whether a router snoozed a run that was cancelled before its next step.
func (h *History) stoppedBetweenSteps(r *run) bool {
	return h.event(r.returned).Interrupted && h.outcome(r) == Retry && h.event(r.settled).Outcome == Snooze
}
