package replay

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestGroup_SharesOnlySuccessfulOverlappingCalls(t *testing.T) {
	for want, result := range map[int64]error{1: nil, 3: errors.New("read-only")} {
		synctest.Test(t, func(t *testing.T) {
			var g Group
			var sent atomic.Int64
			check := func(ctx context.Context) error {
				n, err := Value(ctx, "SELECT 7", nil, func() (int, error) {
					sent.Add(1)
					time.Sleep(time.Second)
					return 7, nil
				})
				assert.NoError(t, err)
				assert.Equal(t, 7, n)
				return result
			}
			open := func() { assert.Equal(t, result, g.Do(t.Context(), "jobs", check)) }
			var calls sync.WaitGroup
			for range 3 {
				calls.Go(open)
			}
			calls.Wait()
			assert.Equal(t, want, sent.Load())
			open()
			assert.Equal(t, want+1, sent.Load(), "a later call reads again")
		})
	}
}
