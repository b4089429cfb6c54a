package gather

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

// free is an Enter that acquires nothing.
func free(ctx context.Context) (context.Context, func()) { return ctx, func() {} }

func TestDo_BatchesByKeyUpToTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group[bool, int]
		failure := errors.New("odd")
		batches := make(chan []int, 10)
		work := Work[int]{Most: 3, Enter: free, Batch: func(_ context.Context, items []int) error {
			batches <- items
			if items[0]%2 == 1 {
				return failure
			}
			return nil
		}}
		var callers sync.WaitGroup
		for n := range 10 {
			callers.Go(func() {
				err := g.Do(t.Context(), n%2 == 1, n, work)
				assert.Equal(t, n%2 == 1, errors.Is(err, failure), "caller %d gets the result of its batch", n)
			})
			synctest.Wait()
		}
		callers.Wait()
		close(batches)
		var got [][]int
		for batch := range batches {
			got = append(got, batch)
		}
		assert.ElementsMatch(t, [][]int{{0, 2, 4}, {6, 8}, {1, 3, 5}, {7, 9}}, got)
	})
}

func TestDo_EntersOnceForSuccessiveSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group[int, int]
		var entered, left, batches atomic.Int64
		work := Work[int]{Most: 10}
		work.Enter = func(ctx context.Context) (context.Context, func()) {
			entered.Add(1)
			time.Sleep(time.Second)
			return ctx, func() { left.Add(1) }
		}
		work.Batch = func(context.Context, []int) error {
			batches.Add(1)
			return nil
		}
		var callers sync.WaitGroup
		for range 2 {
			callers.Go(func() {
				for step := range 3 {
					assert.NoError(t, g.Do(t.Context(), 0, step, work))
				}
			})
			time.Sleep(400 * time.Millisecond)
		}
		callers.Wait()
		time.Sleep(time.Second)
		assert.Equal(t, []int64{1, 1, 3}, []int64{entered.Load(), left.Load(), batches.Load()})
	})
}

func TestDo_CancelsTheWorkWhenItsLastCallerGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group[int, int]
		began := time.Now()
		ended := make(chan time.Duration)
		work := Work[int]{Most: 10, Enter: free, Batch: func(ctx context.Context, _ []int) error {
			<-ctx.Done()
			ended <- time.Since(began)
			return nil
		}}
		work.Grace = func() time.Duration { return time.Second }
		for _, limit := range []time.Duration{time.Second, time.Minute} {
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				assert.ErrorIs(t, g.Do(ctx, 0, 0, work), context.DeadlineExceeded)
			}()
			synctest.Wait()
		}
		assert.Equal(t, time.Minute+time.Second, <-ended)

		work.Batch = func(ctx context.Context, _ []int) error { return ctx.Err() }
		assert.NoError(t, g.Do(t.Context(), 0, 0, work), "a later call has another worker")
	})
}

func TestDo_ReturnsAPanicAsAnError(t *testing.T) {
	var g Group[int, int]
	work := Work[int]{Most: 1, Enter: free, Batch: func(context.Context, []int) error { panic("broken driver") }}
	assert.ErrorContains(t, g.Do(t.Context(), 0, 0, work), "broken driver")
}
