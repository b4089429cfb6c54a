package history

import "slices"

// checkSlowness finds a finished job that runs again, and a handler that is cancelled, although the
// database was only slow. Its evidence omits the faults, because each failed ack of any message is one.
func checkSlowness(h *History, report report) {
	if h.CoveredDelay == 0 {
		return
	}
	for _, m := range h.messages {
		for i, r := range m.runs {
			if began := h.onlySlow(r.start, r.returned); began != never && h.cancelledUnasked(r) {
				report(append(m.eventsUntil(r.returned), began), "the handler of message %d was cancelled: %s", m.id, h.event(r.returned).Err)
			}
			if i+1 == len(m.runs) {
				continue
			}
			next := m.runs[i+1]
			commitFailed := h.verdict(r) != "" && !h.verdict(r).final()
			if began := h.onlySlow(r.start, next.start); began != never && h.repeats(next, r) && !commitFailed {
				report(append(m.eventsUntil(next.start), began), "message %d was finished, and ran again", m.id)
			}
		}
	}
}

// cancelledUnasked reports whether the context of a handler ended before its time limit, without a
// cancellation of its job, a shutdown or a removal.
func (h *History) cancelledUnasked(r *run) bool {
	end := h.event(r.returned)
	deadline := h.Events[r.start].Deadline
	timedOut := !deadline.IsZero() && !end.At.Before(deadline)
	asked := h.first(r.message, Cancel) < r.returned || h.occurs(r.start, r.returned, Stop, Remove)
	return end.Interrupted && !timedOut && !asked
}

// onlySlow returns the position at which a slowness began that overlaps the time between two positions.
// It returns never if there is none, if the lease does not cover one, or if there is another fault.
func (h *History) onlySlow(from, to int) int {
	injected := func(f fault) bool { return f.kind != Lost && h.overlaps(f, from, to) }
	if slices.ContainsFunc(h.faults, injected) {
		return never
	}
	began := never
	for _, s := range h.slowness {
		switch {
		case s.from > to || s.to < from:
		case h.Events[s.from].Delay > h.CoveredDelay:
			return never
		default:
			began = s.from
		}
	}
	return began
}
