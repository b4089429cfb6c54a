package history

import (
	"cmp"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file has the rules for attempt counts, crashes and delays.

// checkAttempts compares each attempt number, and each dead letter that no handler asked for, with
// the attempts that the message may have spent until then.
func checkAttempts(h *History, report report) {
	for _, m := range h.messages {
		for _, at := range m.events {
			e := &h.Events[at]
			spent := e.Attempt - 1
			if e.Kind == Dead && !e.causedBy(settle.ErrCrashed) && !e.causedBy(settle.ErrInterrupted) && !h.deadOnPurpose(m, at) {
				spent = h.attemptLimit(m)
			}
			// These can be recorded after a redrive that has reset the count.
			late := e.Kind == Read || e.Kind == Return || e.Kind == Settled && (e.Err != "" || e.Outcome.final())
			if spent <= 0 || late {
				continue
			}
			if allowed := h.chargeable(m, at); spent > allowed {
				report(h.story(m, at), "message %d has spent %d attempts, but at most %d are explained", m.id, spent, allowed)
				break
			}
		}
	}
}

func (h *History) attemptLimit(m *message) int { return cmp.Or(m.AttemptLimit, h.MaxAttempts) }

// SpentAttempts returns the attempts that all messages have used, each up to its limit.
func (h *History) SpentAttempts() (total int) {
	for _, m := range h.messages {
		highest := 0
		for _, r := range m.runs {
			highest = max(highest, h.Events[r.start].Attempt)
		}
		total += min(highest, h.attemptLimit(m))
	}
	return total
}

// lifeStart returns the position from which the attempts of m count at a later position.
func (h *History) lifeStart(m *message, at int) int {
	start := m.published
	if h.mayDuplicate(m, at) { // another copy may have kept its count
		return start
	}
	for _, i := range m.events {
		if i < at && h.Events[i].Kind == Redrive {
			start = i
		}
	}
	return start
}

// deadOnPurpose reports whether a handler dead-lettered m, or a router did: after the grace period, or
// because a job with a step snoozed past its expiry.
func (h *History) deadOnPurpose(m *message, at int) bool {
	refused := h.first(m, Refuse)
	from := h.lifeStart(m, at)
	return slices.ContainsFunc(m.events, func(i int) bool {
		e := &h.Events[i]
		return i > from && i < at && (e.Kind == Return && (e.Outcome == DeadLetter || e.Outcome == Drop && h.KeepsDrops) ||
			e.Kind == Return && e.Outcome == Snooze && h.first(m, Step) < i && h.Events[at].causedBy(settle.ErrExpired) ||
			e.Kind == Refuse && h.decidedBy(m, i, at).Sub(h.Events[refused].At) >= h.UnknownGrace*9/10)
	})
}

// decidedBy returns a time by which a router had read its clock for a refusal: that of the delivery's
// settlement, or else of the dead letter. The Refuse event can precede the reading by any stall.
func (h *History) decidedBy(m *message, refusal, dead int) time.Time {
	refuse := &h.Events[refusal]
	for _, at := range m.events {
		if e := &h.Events[at]; e.Kind == Settled && e.Process == refuse.Process && e.Delivery == refuse.Delivery && at > refusal {
			return e.At
		}
	}
	return h.Events[dead].At
}

// chargeable returns the most attempts that m may have spent before a position.
func (h *History) chargeable(m *message, at int) int {
	from := h.lifeStart(m, at)
	n := 0
	for _, i := range m.events {
		// A lease can end before its row reaches a handler.
		if e := &h.Events[i]; i > from && e.Kind == Settled && e.Err != "" {
			n++
		}
	}
	for _, r := range m.runs {
		commitFailed := h.outcome(r) == Ack && h.verdict(r) != "" && h.verdict(r) != Ack
		if r.start > from && r.start < at && !h.fenced(r) && (h.outcome(r).failure() || commitFailed) {
			n++
		}
	}
	if h.HandoverCosts {
		n += h.handovers(from, at)
	}
	waitedAhead := false
	for _, f := range h.faults {
		switch {
		case !h.overlaps(f, from, at):
		case f.kind == Cut, f.kind == Lost:
			n += h.OutageCost
		case h.CrashCost == CrashIsFree:
		// Only a crash in a handler shows that no worker was about to take the message.
		case h.CrashCost == CrashCostsAll, f.kind == Kill, !f.busy, h.heldBy(m, f):
			n++
		case h.limitedBefore(f.from): // messages wait in the process for a shared limit
			n++
		case h.CrashCost == CrashCostsAhead && !waitedAhead:
			n++
			waitedAhead = true
		}
	}
	return n
}

// handovers returns how many sessions may have ended gracefully between two positions.
func (h *History) handovers(from, to int) (n int) {
	for _, e := range h.Events[from:min(h.afterRounds(to, aftermath), len(h.Events))] {
		if e.Kind == Handover {
			n++
		}
	}
	return n
}

// limitedBefore reports whether a shared limit was set before a position.
func (h *History) limitedBefore(at int) bool {
	return slices.ContainsFunc(h.changes, func(c change) bool { return c.called < at && (c.Concurrency > 0 || c.Rate > 0) })
}

// heldBy reports whether a handler of the process that died had m, and it was not settled.
func (h *History) heldBy(m *message, f fault) bool {
	return slices.ContainsFunc(m.runs, func(r *run) bool { return r.process == h.processes[f.process] && r.settled == never })
}

// checkBounded finds a handler call above the attempt limit, and a failure that was not counted.
func checkBounded(h *History, report report) {
	for _, m := range h.messages {
		for i, r := range m.runs {
			attempt := h.Events[r.start].Attempt
			if attempt > h.attemptLimit(m) {
				report(h.story(m, r.start), "message %d reached a handler in attempt %d of %d", m.id, attempt, h.attemptLimit(m))
			}
			if i == 0 || h.ResetsAttempts || h.mayDuplicate(m, r.start) || h.fenced(r) {
				continue
			}
			before := m.runs[i-1]
			failed := h.Events[before.start].Attempt
			if h.mayHaveProgressed(before) {
				failed = 1
			}
			if h.verdict(before) == Retry && attempt <= failed && h.lifeStart(m, r.start) < before.start {
				report(h.story(m, r.start), "a failure of message %d was not counted", m.id)
			}
		}
	}
}

// mayHaveProgressed reports whether a run has called the function of a step or returned its result. If it has
// stored the step or the end of the sleep that follows, the run counts as attempt 1.
func (h *History) mayHaveProgressed(r *run) bool {
	start := &h.Events[r.start]
	return slices.ContainsFunc(r.events, func(at int) bool {
		e := &h.Events[at]
		return (e.Kind == Step || e.Kind == Stored) && e.Process == start.Process && e.Delivery == start.Delivery
	})
}

// searchCrashes is the number of crashes that it takes to isolate a message. MaxCrashes counts those
// after that.
const searchCrashes = 3

// CrashBound returns how often one message may kill its process.
func (m Model) CrashBound() int { return searchCrashes + m.MaxCrashes + m.UnawareProcesses }

// checkCrashes finds a message that kills too many processes or is not dead-lettered for it, and one
// that is dead-lettered for the crashes of another. checkAttempts ensures that these cost no attempt.
func checkCrashes(h *History, report report) {
	for _, m := range h.messages {
		letters := 0 // each duplicate has its own count and its own dead letter
		for _, at := range m.events {
			if e := &h.Events[at]; e.Kind == Dead && e.causedBy(settle.ErrCrashed) {
				letters = max(letters, e.Count, 1)
			}
		}
		crashes := len(slices.DeleteFunc(slices.Clone(m.runs), h.fenced)) // a process has outlived the others
		switch {
		case letters > 0 && !m.Kills && !h.BadDeploy && !h.allLived(m, never):
			report(h.story(m, never), "message %d was dead-lettered for crashes that it did not cause", m.id)
		case m.Kills && crashes > h.CrashBound()*max(letters, 1):
			report(m.events, "message %d killed %d processes, with a bound of %d", m.id, crashes, h.CrashBound())
		case m.Kills && letters == 0:
			report(m.events, "message %d was not dead-lettered for its crashes", m.id)
		}
	}
}

// checkLostSessions finds a message that is dead-lettered for crashes although every process lived on.
// It assumes fewer than five processes, because the single losses of more can look like crashes.
func checkLostSessions(h *History, report report) {
	for _, m := range h.messages {
		for _, at := range m.events {
			if e := &h.Events[at]; e.Kind == Dead && e.causedBy(settle.ErrCrashed) && h.allLived(m, at) {
				report(h.story(m, at), "message %d was dead-lettered for crashes, but no process died", m.id)
				break
			}
		}
	}
}

// allLived reports whether no process died between the publishing of m and a position.
func (h *History) allLived(m *message, at int) bool {
	return !slices.ContainsFunc(h.faults, func(f fault) bool {
		return (f.kind == Kill || f.kind == Crash) && h.overlaps(f, m.published, at)
	})
}

// checkDelays finds a handler call before the delay of the message, its retry or its snooze is over.
func checkDelays(h *History, report report) {
	for _, m := range h.messages {
		from := m.published
		for _, r := range m.runs {
			if asked := h.event(from); from < r.start && asked.Delay > 0 && !h.fenced(r) {
				if waited := h.Events[r.start].At.Sub(asked.At); waited < asked.Delay && !h.excusedEarly(m, from, r.start) {
					report(h.story(m, r.start), "message %d started after %v instead of %v", m.id, waited, asked.Delay)
				}
			}
			from = never
			if verdict := h.verdict(r); verdict == Retry || verdict == Snooze && !h.stoppedBetweenSteps(r) {
				from = r.returned
			}
		}
	}
}

// excusedEarly reports whether one of the manual's exceptions applies to the delay that was asked
// for at from. A redrive or a second copy has no delay, and all other exceptions are reported.
func (h *History) excusedEarly(m *message, from, start int) bool {
	asked := &h.Events[from]
	if asked.Kind == Publish { // a replacement keeps the position of a job that is due
		return h.Unique == Debounce && m.UniqueKey != ""
	}
	if h.StoresDelays {
		ended := slices.DeleteFunc(slices.Clone(m.runs), func(r *run) bool { return !h.verdict(r).final() })
		duplicated := m.Relayed || h.DuplicatesRetries && len(ended) > 1
		return duplicated || h.disturbed(m.published, start) || h.first(m, Redrive) < start
	}
	if h.mayDuplicate(m, start) || h.lifeStart(m, start) > from {
		return true
	}
	// The report can follow the redelivery to another process.
	reported := h.Events[from:min(h.afterRounds(start, aftermath), len(h.Events))]
	return h.Broker && slices.ContainsFunc(reported, func(e Event) bool { return e.Kind == Early && e.Process == asked.Process })
}
