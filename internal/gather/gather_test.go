package gather

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestDo_BatchesByKeyUpToTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group[bool, int]
		failure := errors.New("odd")
		batches := make(chan []int, 10)
		var callers sync.WaitGroup
		for n := range 10 {
			callers.Go(func() {
				err := g.Do(t.Context(), n%2 == 1, n, 3, func(take func() []int) error {
					batches <- take()
					if n%2 == 1 {
						return failure
					}
					return nil
				})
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

func TestDo_AdmitsItemsUntilTheyAreTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group[int, string]
		var batches [][]string
		work := func(take func() []string) error {
			time.Sleep(time.Second)
			batches = append(batches, slices.Clone(take()))
			time.Sleep(time.Second)
			return nil
		}
		var callers sync.WaitGroup
		for _, item := range []string{"first", "in time", "late"} {
			callers.Go(func() { assert.NoError(t, g.Do(t.Context(), 0, item, 10, work)) })
			time.Sleep(600 * time.Millisecond)
			synctest.Wait()
		}
		callers.Wait()
		assert.Equal(t, [][]string{{"first", "in time"}, {"late"}}, batches)
	})
}

func TestDo_ReleasesOthersAfterAPanicOrTheirDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group[int, int]
		work := func(func() []int) error {
			time.Sleep(time.Minute)
			panic("failure")
		}
		var callers sync.WaitGroup
		callers.Go(func() { assert.Panics(t, func() { _ = g.Do(t.Context(), 0, 1, 10, work) }) })
		synctest.Wait()
		callers.Go(func() { assert.ErrorIs(t, g.Do(t.Context(), 0, 2, 10, work), errAbandoned) })
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		assert.ErrorIs(t, g.Do(brief, 0, 3, 10, work), context.DeadlineExceeded)
		callers.Wait()
	})
}
