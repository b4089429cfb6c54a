package settle

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestPanic_WaitsWithoutLosingItsPosition(t *testing.T) {
	for name, c := range map[string]struct {
		traits            Traits
		wait, hold, delay time.Duration
		problem           error
	}{
		"unordered":                   {Traits{Delay: DelayBySource}, time.Minute, 0, time.Minute, nil},
		"keeps the position":          {Traits{Delay: DelayBySource, Ordered: true, KeepsPosition: true}, time.Minute, 0, time.Minute, nil},
		"would lose the position":     {Traits{Delay: DelayBySource, Ordered: true}, time.Minute, time.Minute, 0, nil},
		"one message at a time":       {Traits{Delay: DelayBySource, Sequential: true, Prefetch: 1}, time.Minute, time.Minute, 0, nil},
		"prefetched ones overtake it": {Traits{Delay: DelayBySource, Sequential: true, Prefetch: 2}, time.Minute, 0, time.Minute, nil},
		"too long to hold":            {Traits{Delay: DelayBySource, Ordered: true}, time.Hour, maxOrderedHold, 0, ErrDelayTooLong},
		"too long for the source":     {Traits{Delay: DelayBySource, LongestDelay: time.Minute}, time.Hour, 0, 30 * time.Second, ErrDelayTooLong},
	} {
		got := decide(Outcome{kind: outcomePanic, delay: c.wait}, 1, 0, 3, c.traits)
		assert.Equal(t, []any{c.hold, c.delay, c.problem}, []any{got.hold, got.verdict.Delay, got.delayErr}, name)
	}
}
