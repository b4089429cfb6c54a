package fakeclock

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWatchdog_WaitsWhileFakeTimeMoves(t *testing.T) {
	Test(t, func(t *testing.T) {
		moved, ok := progress.Load(t.Name())
		require.True(t, ok)
		checks := time.Tick(time.Minute)
		began := time.Now()
		go func() {
			for range 10 {
				time.Sleep(31 * time.Second)
				noteProgress(t)
			}
		}()
		assert.True(t, getsStuck(checks, nil, moved.(*atomic.Bool)))
		assert.Equal(t, 7*time.Minute, time.Since(began), "the last move is in the sixth minute")
	})
}
