package settleotel

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestDepth_OfAnotherProcessExpiresWithItsReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reads := 0
		read := func(context.Context) (settle.DepthReading, error) {
			reads++
			return settle.DepthReading{
				Depth: settle.Depth{Ready: new(reads)}, Taken: time.Now().Add(-8 * time.Second), Counted: time.Now().Add(-time.Minute),
			}, nil
		}
		var cache depthCache
		for second, want := range [][2]int{{1, 60}, {1, 61}, {2, 60}} {
			got := cache.get(t.Context(), read)
			assert.Equal(t, want, [2]int{*got.result.Ready, int(time.Since(got.counted).Seconds())}, second)
			time.Sleep(time.Second)
		}
	})
}
