package settle

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s settleQueue
		s.init(2)
		assert.True(t, s.put(new(Delivery)))
		assert.True(t, s.put(new(Delivery)))
		put := make(chan bool)
		go func() { put <- s.put(new(Delivery)) }()
		synctest.Wait()
		assert.True(t, s.force(new(Delivery)), "force does not wait")
		into := make([]*Delivery, 2)
		assert.Equal(t, 2, s.take(into))
		assert.True(t, <-put, "put waits for space")
		go func() { put <- s.put(new(Delivery)) }()
		synctest.Wait()
		s.close()
		assert.False(t, <-put)
		assert.False(t, s.force(new(Delivery)))
		assert.Equal(t, 2, s.take(into), "what is in is taken out")
		assert.Equal(t, 0, s.take(into))
	})
}

// Deliveries that come far apart are settled at once. Those that come close together go together: when there are enough, or after a moment.
func TestSettlementsAreGathered(t *testing.T) {
	settledAfter := func(f *fakeSource, ids ...string) int {
		for _, id := range ids {
			f.session(1).incoming <- deliveries(id)
			synctest.Wait()
		}
		return len(f.session(1).done())
	}
	bubble(t, Traits{Gather: 3, Settlers: 2}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		assert.Equal(t, 2, settledAfter(f, "a", "b"), "a lone one, and the one that shows how close they come")
		assert.Equal(t, 2, settledAfter(f, "c", "d"), "too few")
		assert.Equal(t, 5, settledAfter(f, "e"), "enough")
		assert.Len(t, f.session(1).asked(), 3)
		assert.Equal(t, 5, settledAfter(f, "f"))
		time.Sleep(gatherTime)
		synctest.Wait()
		assert.Equal(t, 6, settledAfter(f), "it has waited long enough")
		assert.Equal(t, 7, settledAfter(f, "g", "h"), "it was alone, so that the next did not wait")
		require.NoError(t, r.stop())
		assert.Equal(t, 8, settledAfter(f), "a drain leaves none behind")
	})
	bubble(t, Traits{Gather: 3}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for i, id := range []string{"a", "b", "c", "d"} {
			assert.Equal(t, i+1, settledAfter(f, id), "they are too far apart")
			time.Sleep(gatherGap)
		}
	})
	bubble(t, Traits{Gather: 3}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		assert.Equal(t, 2, settledAfter(f, "a", "b", "c"))
		time.Sleep(2 * gatherGap)
		assert.Equal(t, 5, settledAfter(f, "d", "e", "f"), "three in two gaps are close on average, so that the next waits")
	})
	bubble(t, Traits{Gather: 3}, Options{Lane: func(*Delivery) string { return "one" }}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		assert.Equal(t, 3, settledAfter(f, "a", "b", "c"), "a lane would wait each time")
	})
}
