package history

import "slices"

// LockedRounds is the number of rounds in which the database must end the transactions of a lost host. A
// round takes at least 100 ms, and the idle limit of a transaction is at most 30 s.
const LockedRounds = 400

// checkLostHosts finds a transaction that stays open although its process has vanished.
func checkLostHosts(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind != Vanish {
			continue
		}
		limit := h.afterRounds(at, LockedRounds)
		freed := func(other Event) bool { return other.Kind == Freed && other.Process == e.Process }
		if limit != never && !slices.ContainsFunc(h.Events[at:limit], freed) {
			report([]int{at, limit}, "a transaction of process %d was still open after %d rounds", e.Process, LockedRounds)
		}
	}
}
