package control

import "time"

// This file makes limits outlast a step back of the database's clock. A state that seems to have been
// written in the future counts as written now, so its debt and its leases keep their length.

// maxSkew is how far the clocks of a database's servers may differ before that counts as a step.
const maxSkew = int64(time.Second / time.Microsecond)

// stepSince returns how far the clock has at least been set back since a stored time, or 0. Another
// process may have written while the read was under way, which is no step.
func (snap snapshot) stepSince(written int64) int64 {
	if step := written - snap.now - snap.took.Microseconds(); step > maxSkew {
		return step
	}
	return 0
}

// rewind moves the state's times back with the clock. If the debt was not stored, it counts as a whole
// bucket, or as a batch of the given size if that is more.
func (u *usageState) rewind(snap snapshot, l *Limit, batch int) {
	owed := float64(max(u.Burst, l.burst(), batch))
	if u.Owed != nil {
		owed = *u.Owed
	}
	if step := snap.stepSince(int64(u.Full - owed*u.Interval)); step > 0 {
		u.Full -= float64(step)
		u.rewound = true
	}
	if step := snap.stepSince(u.Lowered); step > 0 {
		u.Lowered -= step
		u.rewound = true
	}
	for id, h := range u.Holders {
		if step := snap.stepSince(h.Updated); step > 0 {
			h.Since = max(h.Since-step, 0)
			h.Updated -= step
			h.Expires -= step
			u.Holders[id] = h
			u.rewound = true
		}
	}
}

// recordDebt sets Owed for a write at the given time.
func (u *usageState) recordDebt(now int64) {
	if u.Interval > 0 {
		u.Owed = new((u.Full - float64(now)) / u.Interval)
	}
}

// rewind ends a reservation that was made before the clock was set back.
func (t *turnState) rewind(snap snapshot) {
	if snap.stepSince(t.Until-turnTTL) > 0 {
		*t = turnState{}
	}
}
