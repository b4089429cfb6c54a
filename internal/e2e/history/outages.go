package history

import "time"

// checkOutages finds a job that runs again although its handler finished it, its process lived on, and
// the lease covered the outages in between.
func checkOutages(h *History, report report) {
	if h.CoveredOutage == 0 {
		return
	}
	for _, m := range h.messages {
		for i, next := range m.runs {
			if i == 0 {
				continue
			}
			r := m.runs[i-1]
			length, interrupted := h.outageBetween(r.start, next.start)
			if h.repeats(next, r) && interrupted && length <= h.CoveredOutage {
				report(h.story(m, next.start), "message %d was finished, and ran again after an outage of %v", m.id, length)
			}
		}
	}
}

// repeats reports whether a run follows one that finished the job, without a redrive or the death of
// that run's process in between.
func (h *History) repeats(next, r *run) bool {
	finished := h.outcome(r).final() && h.lifeStart(r.message, next.start) < r.start
	return finished && r.process.died > next.start
}

// outageBetween returns the total length of the outages that overlap the time between two positions,
// and whether there is any.
func (h *History) outageBetween(from, to int) (length time.Duration, found bool) {
	for _, f := range h.faults {
		if f.kind == Cut && h.overlaps(f, from, to) {
			end := min(f.to, len(h.Events)-1)
			length += h.Events[end].At.Sub(h.Events[f.from].At)
			found = true
		}
	}
	return length, found
}
