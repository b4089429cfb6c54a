package settleotel_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/gate"
)

func TestDepth_OfAnotherProcessExpiresWithItsReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMeasured(t)
		reads := 0
		m.Depth(settle.Place{Broker: "postgres", Queue: "jobs"}, func(ctx context.Context) (settle.Depth, error) {
			reads++
			request := gate.DepthRequestOf(ctx)
			assert.Equal(t, 10*time.Second, request.MaxAge)
			request.Taken = time.Now().Add(-8 * time.Second)
			request.Counted = time.Now().Add(-time.Minute)
			return settle.Depth{Ready: new(reads)}, nil
		})
		for second, want := range [][2]float64{{1, 60}, {1, 61}, {2, 60}} {
			assert.Equal(t, map[string]float64{"settle.depth jobs ready": want[0], "settle.depth.staleness jobs": want[1]}, m.points(t), second)
			time.Sleep(time.Second)
		}
	})
}
