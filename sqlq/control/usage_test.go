package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestShare(t *testing.T) {
	const now = int64(100 * time.Second / time.Microsecond)
	starved := now - starvedAfter
	for name, c := range map[string]struct {
		limit     int
		me, other holder
		yield     bool
		want      int
	}{
		"permits of others are taken":       {limit: 5, other: holder{Held: 3}, want: 2},
		"a lowered limit":                   {limit: 1, other: holder{Held: 3}, want: 0},
		"a waiting holder is left its half": {limit: 6, other: holder{Waiting: 9, Updated: now}, want: 3},
		"but not more than it needs":        {limit: 6, other: holder{Waiting: 1, Updated: now}, want: 5},
		"a dead holder no longer waits":     {limit: 6, other: holder{Waiting: 9, Updated: now - demandTTL - 1}, want: 6},
		"a turn lasts":                      {limit: 1, other: holder{Waiting: 1, Updated: now, Since: starved}, want: 1},
		"a turn ends":                       {limit: 1, other: holder{Waiting: 1, Updated: now, Since: starved}, yield: true, want: 0},
		"the longest wait goes first": {
			limit: 1, me: holder{Since: starved - 1}, other: holder{Waiting: 1, Updated: now, Since: starved}, yield: true, want: 1,
		},
	} {
		u := usageState{Holders: map[string]holder{"me": c.me, "other": c.other}}
		got, _ := u.share("me", c.limit, c.yield, now)
		assert.Equal(t, c.want, got, name)
	}
}

func TestBucket(t *testing.T) {
	l := &Limit{Rate: 3, Burst: 4}
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).UnixMicro()
	var u usageState
	assert.Equal(t, 4, u.available(l, 0, 0, now))
	u.take(4)
	assert.Equal(t, 0, u.available(l, 0, 0, now))
	assert.InDelta(t, time.Second/3, u.refill(l, 1, now), float64(2*time.Microsecond))
	assert.Equal(t, 1, u.available(l, 1, 0, now), "a refund")
	assert.Equal(t, 2, u.available(l, 0, 0, now+340_000))
	assert.Equal(t, 4, u.available(l, 9, 0, now+time.Hour.Microseconds()), "never more than the burst")
}
