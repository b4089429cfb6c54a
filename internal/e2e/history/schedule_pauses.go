package history

// checkSchedulePauses finds a run whose instant is in a pause of its schedule, whenever that run was published.
func checkSchedulePauses(h *History, report report) {
	for at, run := range h.Events {
		if run.Kind != ScheduledRan {
			continue
		}
		latest := -1 // the last change before the instant
		for i, e := range h.Events {
			if (e.Kind == SchedulePaused || e.Kind == ScheduleResuming) && e.At.Before(run.Instant) {
				latest = i
			}
		}
		if latest >= 0 && h.Events[latest].Kind == SchedulePaused {
			report([]int{latest, at}, "an instant of the pause was published")
		}
	}
}
