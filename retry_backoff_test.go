package settle

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"pgregory.net/rapid"
)

func TestBackoffBounds(t *testing.T) {
	var zero Backoff
	for attempt, want := range map[int]time.Duration{
		-1: time.Second, 0: time.Second, 1: time.Second, 2: 2 * time.Second, 5: 16 * time.Second, 10: 5 * time.Minute, math.MaxInt: 5 * time.Minute,
	} {
		assert.Equal(t, want, zero.bound(attempt), "attempt %d", attempt)
	}
	b := Backoff{Base: 10 * time.Millisecond, Max: time.Second, Factor: 3}
	assert.Equal(t, 90*time.Millisecond, b.bound(3))
	assert.Equal(t, time.Second, b.bound(9))
	assert.Equal(t, time.Second, Backoff{Base: time.Hour, Max: time.Second}.bound(1), "a base over the maximum")
}

func TestBackoffDelay(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := Backoff{
			Base:   time.Duration(rapid.Int64().Draw(t, "base")),
			Max:    time.Duration(rapid.Int64().Draw(t, "max")),
			Min:    time.Duration(rapid.Int64().Draw(t, "min")),
			Factor: rapid.Float64().Draw(t, "factor"),
		}
		attempt := rapid.Int().Draw(t, "attempt")
		d := b.Delay(attempt)
		if d < 0 || d > b.bound(attempt) {
			t.Fatalf("%v is outside 0 to %v", d, b.bound(attempt))
		}
		if least := min(b.Min, b.bound(attempt)); d < least {
			t.Fatalf("%v is under the least wait %v", d, least)
		}
	})
}

// Full jitter: the lower half of the range is hit as often as the upper.
func TestBackoffJitterIsFull(t *testing.T) {
	b := Backoff{Base: time.Second}
	low := 0
	for range 2000 {
		if b.Delay(1) < 500*time.Millisecond {
			low++
		}
	}
	assert.InDelta(t, 1000, low, 250) // 11 standard deviations
}

func TestJobOptions_NeedsAQueueThatCanWait(t *testing.T) {
	with := func(change func(*Options)) Options {
		o := JobOptions(1, "dead")
		change(&o)
		return o
	}
	jobs := JobOptions(1, "dead")
	const inMemory = "holds delays in memory"
	for name, c := range map[string]struct {
		traits  Traits
		options Options
		want    string
	}{
		"on the server":           {Traits{Delay: DelayBySource}, jobs, ""},
		"in steps on the server":  {Traits{Delay: DelayBySource, LongestDelay: time.Hour}, jobs, ""},
		"no delays":               {Traits{Delay: NoDelay}, jobs, "does not support retry delays"},
		"in memory":               {Traits{}, jobs, inMemory},
		"in memory, another Base": {Traits{}, with(func(o *Options) { o.Backoff.Base = time.Minute }), inMemory},
		"long holds":              {Traits{LongHolds: true}, jobs, ""},
		"few attempts":            {Traits{}, with(func(o *Options) { o.MaxAttempts = 5 }), ""},
		"a chosen Max":            {Traits{LongestDelay: time.Minute}, with(func(o *Options) { o.Backoff.Max = time.Hour }), ""},
		"the same Max, chosen":    {Traits{}, with(func(o *Options) { o.Backoff = Backoff{Max: 4 * time.Hour} }), ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rt := &Runtime{Logger: discard}
				rt.Handle(newFake("queue", c.traits), ackAll, c.options)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				err := rt.Run(ctx)
				if c.want == "" {
					assert.NoError(t, err)
					return
				}
				assert.ErrorAs(t, err, new(*ConfigError))
				assert.ErrorContains(t, err, c.want)
			})
		})
	}
}
