package history

// Starvation is the number of rounds that a ready message may wait while no competitor starts. It
// exceeds the waits that the manual allows in the checker's configurations: a lease, a backoff, a
// deferral, and a poll that starts from the beginning of the table.
const Starvation = 100

// checkProgress finds a message that waits while the probe queues start many jobs, although nothing
// that could rightly go first starts either.
func checkProgress(h *History, report report) {
	if len(h.rounds) == 0 || h.SlowRecovery {
		return
	}
	for _, m := range h.messages {
		if m.result != Accepted {
			continue
		}
		since := m.answered
		paused := false
		locked := false // checkLostHosts bounds this wait
		for at, e := range h.Events[:min(h.ended(m), len(h.Events))] {
			if e.Kind == Change {
				paused = e.Limit.Paused || e.Limit.pausesKey(m.Key)
			}
			if e.Kind == Vanish || e.Kind == Freed {
				locked = e.Kind == Vanish
			}
			if at < since {
				continue
			}
			if paused || locked || h.restartsWait(m, &e) || e.Kind == Tick && !h.queued(m, at) {
				since = at
			} else if e.Kind == Tick && at >= h.afterRounds(since, Starvation) {
				evidence := append(append(h.story(m, at), h.changesBefore(at)...), since, at)
				report(evidence, "message %d waited while every process started %d other jobs", m.id, Starvation)
				break
			}
		}
	}
}

// queued reports whether m is still in the queue at a position. The test sees an effect or a dead
// letter only some time after the message has left.
func (h *History) queued(m *message, at int) bool {
	queued := true
	for _, i := range m.events {
		switch e := &h.Events[i]; {
		case i > at:
			return queued && e.Kind != Dead
		case e.Kind == Return, e.Kind == Settled:
			queued = !e.Outcome.final()
		case e.Kind == Dead, e.Kind == Redrive:
			queued = e.Kind == Redrive
		}
	}
	return queued
}

// restartsWait reports whether e is progress of m or of a competitor, or a reason to wait longer.
func (h *History) restartsWait(m *message, e *Event) bool {
	switch e.Kind {
	case Up, Stop, Remove, Kill, Crash, Cut, Heal, Lost, Change:
		return true
	case Start, Refuse, Return:
		other := h.byID[e.ID]
		return !h.Fair || other.Scope == m.Scope || other.UniqueKey != "" && other.UniqueKey == m.UniqueKey
	case Settled:
		return e.ID == m.id && e.Outcome != Release // a deferral is no progress
	}
	return false
}
