package control

import (
	"encoding/json"
	"time"
)

// This file renews the permits of a process that keeps losing the compare-and-swap of a busy row, as
// happens on a slow database.
//
// A renewal replaces only the process's own holder, and only if the row still has that exact text. It
// keeps the limit, because it adds no permit, and because another process can take the permits only by
// removing the holder. It also changes the revision, so no swap that was planned earlier can undo it.

// renewal is the fallback of a change whose row has another revision.
type renewal struct {
	id       string // of the holder
	from, to holder
	applied  bool // set by swap
}

// encodeHolder returns the text of a holder in a stored usageState.
func encodeHolder(id string, h holder) string {
	encoded, _ := json.Marshal(map[string]holder{id: h}) // no value can fail
	return string(encoded[1 : len(encoded)-1])
}

// slow reports whether a statement takes longer than the interval between syncs. The caller holds mu.
func (g *queueGate) slow() bool { return g.latency >= slowTick }

// lease returns the length of a new lease. A lease must outlast two syncs, and each can take five round
// trips. It is therefore doubled while the database is too slow for that. The caller holds mu.
func (g *queueGate) lease() time.Duration {
	if g.slow() && g.latency > g.control.lease/10 {
		return 2 * g.control.lease
	}
	return g.control.lease
}

// planRenewal returns the fallback of a change that replaces the holder was with next. It returns nil if
// there is time for another sync, because each renewal makes the swaps of other processes fail.
func (s *scope) planRenewal(g *queueGate, was, next holder, now time.Time) *renewal {
	next.Held = min(next.Held, was.Held)
	next.Spare = was.Spare
	retried := now.Add(3 * g.latency) // after this write, another read and another write
	if !s.leased() || next.Held < max(s.allowed, s.running, 1) || retried.Sub(s.written) < g.control.lease/2 {
		return nil
	}
	return &renewal{id: g.id, from: was, to: next}
}
