package database

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPace_RestsAsLongAsTheEarlierStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pace
		var rests []time.Duration
		for _, work := range []time.Duration{100 * time.Millisecond, 300 * time.Millisecond, time.Minute, 0} {
			called := time.Now()
			require.NoError(t, p.Step(t.Context(), func() error {
				rests = append(rests, time.Since(called))
				time.Sleep(work)
				return nil
			}))
		}
		assert.Equal(t, []time.Duration{0, 100 * time.Millisecond, 300 * time.Millisecond, maxRest}, rests)
	})
}
