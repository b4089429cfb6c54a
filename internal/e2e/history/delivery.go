package history

import "slices"

// This file has the rules for at-least-once delivery and transactional effects.

// Pending returns the ids of the accepted messages that have not ended.
func (h *History) Pending() []int {
	var ids []int
	for _, m := range h.messages {
		if m.result == Accepted && h.ended(m) == never {
			ids = append(ids, m.id)
		}
	}
	return ids
}

// ended returns the position at which m ended after its last redrive, or never. A handler's ack or
// drop counts even if its process then died, because the settlement may have succeeded.
func (h *History) ended(m *message) int {
	end := never
	cancelling := false
	for _, at := range m.events {
		ends := false
		switch e := &h.Events[at]; e.Kind {
		case Effect:
			return min(at, end)
		case Redrive:
			end = never
		case Cancel:
			cancelling = true
		case Cancelled, Dead:
			ends = true
		case Settled:
			ends = cancelling && e.Outcome == Drop && e.Err == ""
		case Return:
			r := m.runs[slices.IndexFunc(m.runs, func(r *run) bool { return r.returned == at })]
			ends = (e.Outcome == Drop || e.Outcome == Ack && h.Effects == NoEffects) && (h.verdict(r) == "" || h.verdict(r).final())
		}
		if ends {
			end = min(end, at)
		}
	}
	return min(end, h.superseded(m), h.mayExpire(m))
}

// superseded returns the position at which a debounced message was published again, or never.
func (h *History) superseded(m *message) int {
	if h.Unique == Debounce && m.UniqueKey != "" {
		for _, later := range h.messages {
			if later.id > m.id && later.UniqueKey == m.UniqueKey && later.result != Aborted {
				return later.published
			}
		}
	}
	return never
}

func checkAccepted(h *History, report report) {
	for _, m := range h.messages {
		if len(m.runs) > 0 && (m.published == never || m.result == Aborted || m.result == Duplicate) {
			report(m.events, "message %d ran, but it was never stored", m.id)
		}
	}
}

func checkEnds(h *History, report report) {
	for _, id := range h.Pending() {
		report(h.story(h.byID[id], never), "message %d was accepted and did not end", id)
	}
}

// checkEndsOnce finds a message that starts or ends again after it has left the queue.
func checkEndsOnce(h *History, report report) {
	for _, m := range h.messages {
		for _, r := range m.runs {
			if h.first(m, Cancelled) != never && h.verdict(r) == Ack && !h.mayDuplicate(m, r.start) && !h.ambiguousAck(m, r) {
				report(m.events, "message %d was both cancelled and acknowledged", m.id)
			}
		}
		left := never
		for _, at := range m.events {
			switch e := &h.Events[at]; {
			case e.Kind == Redrive:
				left = never
			case e.Kind == Settled && e.Err == "" && (e.Outcome == Ack || e.Outcome == Drop && !h.KeepsDrops):
				if left != never && e.Outcome == Ack && !h.mayDuplicate(m, at) {
					report(h.story(m, at), "message %d was acknowledged after it had ended", m.id)
				}
				left = at
			case e.Kind == Dead:
				left = at
			case e.Kind == Start && left != never && !h.mayDuplicate(m, at):
				if !slices.ContainsFunc(m.runs, func(r *run) bool { return r.start == at && h.fenced(r) }) {
					report(h.story(m, at), "message %d started after it had ended", m.id)
				}
			}
		}
	}
}

// duplicatesPerKill allows for the copy that a process makes to start a suspect, and for the one that
// returns the suspect of another process. It does not depend on how many messages wait.
const duplicatesPerKill = 2

// checkMultiplication finds a bad deploy that leaves more duplicates than its kills explain.
func checkMultiplication(h *History, report report) {
	if !h.BadDeploy {
		return
	}
	kills := 0
	acked := map[int]bool{}
	var duplicates []int
	for at, e := range h.Events {
		switch {
		case e.Kind == Kill:
			kills++
		case e.Kind != Settled || e.Outcome != Ack || e.Err != "":
		case acked[e.ID]:
			duplicates = append(duplicates, at)
		default:
			acked[e.ID] = true
		}
	}
	if len(duplicates) > kills*duplicatesPerKill {
		report(duplicates, "%d kills left %d duplicates", kills, len(duplicates))
	}
}

// ambiguousAck reports whether the reply to the run's ack may have been lost in a table without the
// job record. The worker then cannot distinguish its own ack from a cancellation.
func (h *History) ambiguousAck(m *message, r *run) bool {
	cut := func(f fault) bool { return f.kind == Cut && h.overlaps(f, r.returned, r.settled) }
	return h.first(m, Recorded) == never && slices.ContainsFunc(h.faults, cut)
}

// checkEffects finds writes that were committed twice, or without an ack. A missing write shows as a
// message that did not end.
func checkEffects(h *History, report report) {
	for _, m := range h.messages {
		for _, at := range m.events {
			switch e := &h.Events[at]; {
			case e.Kind != Effect:
			case e.Count > 1:
				report(h.story(m, at), "the write of message %d was committed %d times", m.id, e.Count)
			case !slices.ContainsFunc(m.runs, func(r *run) bool { return h.outcome(r) == Ack }):
				report(h.story(m, at), "the write of message %d was committed without an ack", m.id)
			case h.Effects == TxEffects && h.first(m, Cancelled) != never:
				report(m.events, "the write of message %d was committed although it was cancelled", m.id)
			}
		}
	}
}
