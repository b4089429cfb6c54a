package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRewind_KeepsOnlyTheRealDebt(t *testing.T) {
	l := &Limit{Rate: 1, Burst: 2}
	written := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).UnixMicro()
	for name, c := range map[string]struct {
		taken, batch int
		older        bool // the writer has not stored the debt
		step, took   time.Duration
		want         time.Duration // until the bucket is full
	}{
		"no token":                   {step: time.Hour},
		"one token":                  {taken: 1, step: time.Hour, want: time.Second},
		"another process's batch":    {taken: 50, step: time.Hour, want: 50 * time.Second},
		"an older process":           {taken: 1, older: true, step: time.Hour, want: 2 * time.Second},
		"an older process's batch":   {taken: 50, batch: 50, older: true, want: 50 * time.Second},
		"servers with a skew":        {taken: 1, step: 500 * time.Millisecond, want: 1500 * time.Millisecond},
		"a write during a slow read": {taken: 1, step: 9 * time.Second, took: 9 * time.Second, want: 10 * time.Second},
		"a clock that has moved on":  {taken: 5, step: -2 * time.Second, want: 3 * time.Second},
	} {
		var u usageState
		u.available(l, 0, 0, written)
		u.take(c.taken)
		if !c.older {
			u.recordDebt(written)
		}
		snap := snapshot{now: written - c.step.Microseconds(), took: c.took}
		u.rewind(snap, l, c.batch)
		assert.Equal(t, c.want, u.refill(l, l.Burst, snap.now), name)
	}
}

func TestRewind_KeepsTheLengthOfALease(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).UnixMicro()
	heldAt := func(at int64) holder { return holder{Held: 1, Updated: at, Expires: at + defaultLease.Microseconds()} }
	u := usageState{Holders: map[string]holder{"before": heldAt(now + time.Hour.Microseconds()), "after": heldAt(now - 1)}}
	u.rewind(snapshot{now: now}, &Limit{Concurrency: 2}, 1)
	assert.Equal(t, map[string]holder{"before": heldAt(now), "after": heldAt(now - 1)}, u.Holders)
}
