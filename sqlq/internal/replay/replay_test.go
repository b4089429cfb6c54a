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

func TestOnly_SendsNoQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group
		var sent atomic.Int64
		read := func(query string) func(context.Context) error {
			return func(ctx context.Context) error {
				return Check(ctx, query, func() error {
					sent.Add(1)
					time.Sleep(time.Second)
					return nil
				})
			}
		}
		var calls sync.WaitGroup
		calls.Go(func() {
			assert.NoError(t, g.Do(t.Context(), "jobs", func(ctx context.Context) error {
				sufficed, _ := Only(ctx, read("shared"))
				assert.False(t, sufficed, "the first call has nothing to reuse")
				return read("shared")(ctx)
			}))
		})
		synctest.Wait()
		assert.NoError(t, g.Do(t.Context(), "jobs", func(ctx context.Context) error {
			sufficed, _ := Only(ctx, func(ctx context.Context) error {
				_ = read("own")(ctx)
				return nil
			})
			assert.False(t, sufficed, "even if the check ignores the error")
			sufficed, err := Only(ctx, read("shared"))
			assert.True(t, sufficed)
			return err
		}))
		calls.Wait()
		assert.EqualValues(t, 1, sent.Load())
	})
}
