package history

import (
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file has the rule for expiry. The deadline is set at some time during the publish.

func (h *History) earliestDeadline(m *message) time.Time {
	return h.event(m.published).At.Add(m.Expires)
}

// mayExpire returns the position from which m need not run, or never. A crash can hide its drop.
func (h *History) mayExpire(m *message) int {
	if m.Expires == 0 || h.first(m, Redrive) != never {
		return never
	}
	deadline := h.earliestDeadline(m)
	if at := slices.IndexFunc(h.Events, func(e Event) bool { return e.At.After(deadline) }); at >= 0 {
		return at
	}
	return never
}

// expired returns the position at which m was dropped because it had expired, or never.
func (h *History) expired(m *message) int {
	for _, at := range m.events {
		if e := &h.Events[at]; e.Kind == Settled && e.Err == "" && e.Outcome != DeadLetter && e.causedBy(settle.ErrExpired) {
			return at
		}
	}
	return never
}

// checkExpiry finds a message that is dropped before its deadline, or that starts although it was
// received after its deadline. A redriven message has no deadline, and a job that may have stored a step
// continues past it.
func checkExpiry(h *History, report report) {
	for _, m := range h.messages {
		if at := h.expired(m); at < h.mayExpire(m) {
			report(h.story(m, at), "message %d was dropped before it had expired", m.id)
		}
		if m.Expires == 0 || len(m.runs) == 0 {
			continue
		}
		latest := h.Events[min(m.answered, m.runs[0].start)].At.Add(m.Expires)
		for i, r := range m.runs {
			receivedAfter := r.process.up
			if i > 0 && h.verdict(m.runs[i-1]) != "" && !h.fenced(r) {
				receivedAfter = max(receivedAfter, m.runs[i-1].returned)
			}
			if h.event(receivedAfter).At.After(latest) && r.start < min(h.first(m, Redrive), h.first(m, Step)) {
				report(append(h.story(m, r.start), receivedAfter), "message %d started after it had expired", m.id)
			}
		}
	}
}
