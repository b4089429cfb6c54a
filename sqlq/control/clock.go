package control

import "time"

// This file keeps shared limits working when the database's clock is set back, as after a failover.
//
// The rule: a stored time that lies in the future shows that the clock was set back by at least the
// difference. The times that were written with it move back by that difference, so every wait keeps its
// length.
//
// For example, a permit is renewed at 12:00:00 and expires at 12:00:30. The clock is then set back to 11:00:00.
// The renewal seems to be an hour ahead, so the permit now expires at 11:00:30, and not an hour later.
//
// All times are the database's, in microseconds.

// maxSkew is how far the clocks of a database's servers may differ before they count as set back.
const maxSkew = int64(time.Second / time.Microsecond)

// setBackSince returns how far the clock has at least been set back since the stored time written, or 0.
// Another process may have written the row during the read, so the read's duration does not count.
func (snap snapshot) setBackSince(written int64) int64 {
	if back := written - snap.now - snap.took.Microseconds(); back > maxSkew {
		return back
	}
	return 0
}

// rewind applies the rule to the token bucket, to Lowered and to each holder's lease.
//
// The bucket stores no time of writing. That time is Full minus the time to refill the Owed tokens. For a
// row without Owed, rewind assumes the largest possible debt: a whole bucket, or one batch if that is more.
func (u *usageState) rewind(snap snapshot, l *Limit, batch int) {
	owed := float64(max(u.Burst, l.burst(), batch))
	if u.Owed != nil {
		owed = *u.Owed
	}
	if back := snap.setBackSince(int64(u.Full - owed*u.Interval)); back > 0 {
		u.Full -= float64(back)
		u.rewound = true
	}
	if back := snap.setBackSince(u.Lowered); back > 0 {
		u.Lowered -= back
		u.rewound = true
	}
	for id, h := range u.Holders {
		if back := snap.setBackSince(h.Updated); back > 0 {
			h.Since = max(h.Since-back, 0)
			h.Updated -= back
			h.Expires -= back
			u.Holders[id] = h
			u.rewound = true
		}
	}
}

// recordDebt sets Owed to the tokens that the bucket lacks at now, so that rewind can derive the time of
// this write.
func (u *usageState) recordDebt(now int64) {
	if u.Interval > 0 {
		u.Owed = new((u.Full - float64(now)) / u.Interval)
	}
}

// rewind ends a reservation that was made before the clock was set back. It only orders the waiting
// processes, so it need not keep its length.
func (t *turnState) rewind(snap snapshot) {
	if snap.setBackSince(t.Until-turnTTL) > 0 {
		*t = turnState{}
	}
}
