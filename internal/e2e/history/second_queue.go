package history

// This file has the rules for a second queue on a broker, and for the schedule that enqueues to it.

// PendingInSecond returns the positions at which the second queue accepted a job that has not run there.
func (h *History) PendingInSecond() (pending []int) {
	ran := make(map[int]bool)
	for _, e := range h.Events {
		if e.Kind == SecondRan {
			ran[e.Count] = true
		}
	}
	for at, e := range h.Events {
		if e.Kind == SecondAccepted && !ran[e.Count] {
			pending = append(pending, at)
		}
	}
	return pending
}

func checkSecondQueue(h *History, report report) {
	for _, at := range h.PendingInSecond() {
		report([]int{at}, "job %d of the second queue did not run there", h.Events[at].Count)
	}
	for at, e := range h.Events {
		if e.Kind == Misrouted {
			report([]int{at}, "message %d ran in the second queue", e.ID)
		}
	}
}

// checkRelayOrder finds a job whose first confirm follows that of a later job with its key.
func checkRelayOrder(h *History, report report) {
	confirmed := make(map[int]bool)
	latest := make(map[string]int) // the position of each key's latest first confirm
	for at, e := range h.Events {
		if e.Kind != SecondRelayed || confirmed[e.Count] {
			continue
		}
		confirmed[e.Count] = true
		if before, ok := latest[e.Note]; ok && h.Events[before].Count > e.Count {
			report([]int{before, at}, "job %d of the second queue overtook job %d", h.Events[before].Count, e.Count)
		}
		latest[e.Note] = at
	}
}

// checkRunIDs finds a scheduled run with two IDs, and two runs with one.
func checkRunIDs(h *History, report report) {
	var earlier []int
	for at, e := range h.Events {
		if e.Kind != ScheduledRan {
			continue
		}
		for _, i := range earlier {
			switch other := &h.Events[i]; {
			case other.Instant.Equal(e.Instant) && other.Note != e.Note:
				report([]int{i, at}, "the copies of one run have different IDs")
			case !other.Instant.Equal(e.Instant) && other.Note == e.Note:
				report([]int{i, at}, "two runs have the same ID")
			}
		}
		earlier = append(earlier, at)
	}
}
