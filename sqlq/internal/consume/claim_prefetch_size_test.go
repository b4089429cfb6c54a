package consume

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestPrefetchSize_FollowsTheRateWithinItsLimits(t *testing.T) {
	const workers = 8
	for name, c := range map[string]struct {
		perRow, perClaim time.Duration
		body, want       int
	}{
		"one round at least": {5 * time.Millisecond, 5 * time.Millisecond, 200, workers},
		"fast claims":        {50 * time.Microsecond, time.Millisecond, 200, 200},
		"slower claims":      {50 * time.Microsecond, 5 * time.Millisecond, 200, 300},
		"slow claims":        {50 * time.Microsecond, 10 * time.Millisecond, 200, 400},
		"distant server":     {time.Millisecond, 50 * time.Millisecond, 200, 75},
		"limit of rows":      {time.Microsecond, time.Millisecond, 200, maxWaitingRows},
		"limit of bytes":     {50 * time.Microsecond, time.Millisecond, 100_000, 41},
		"huge bodies":        {50 * time.Microsecond, time.Millisecond, 8 << 20, workers},
	} {
		z := prefetchSize{round: workers, most: maxWaitingRows}
		z.reset()
		one := new(row)
		one.Body = make([]byte, c.body)
		now := time.Unix(1, 0)
		for range 10_000 {
			before := z.size
			now = now.Add(c.perRow)
			z.measure([]*row{one}, c.perClaim, now)
			assert.LessOrEqual(t, z.size, 2*before, name)
		}
		assert.Equal(t, c.want, z.size, name)
		assert.Positive(t, z.patience, name)
	}
}
