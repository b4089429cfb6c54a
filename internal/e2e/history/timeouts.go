package history

import "cmp"

// checkTimeLimits finds a handler whose deadline is not that of its job's time limit, or else of the
// queue's timeout. The deadline is set between the publish and the Start event.
func checkTimeLimits(h *History, report report) {
	for _, r := range h.runs {
		limit := cmp.Or(r.TimeLimit, h.Timeout)
		start := &h.Events[r.start]
		switch {
		case limit == 0:
		case start.Deadline.IsZero(), start.Deadline.After(start.At.Add(limit)):
			report(h.story(r.message, r.start), "message %d got more time than %v", r.id, limit)
		case start.Deadline.Before(h.event(r.published).At.Add(limit)):
			report(h.story(r.message, r.start), "message %d got less time than %v", r.id, limit)
		}
	}
}
