package settle

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSettleQueue_BlocksWhenFullAndEmptiesAfterClose(t *testing.T) {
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
		assert.Equal(t, 2, s.take(into), "queued deliveries can be taken after close")
		assert.Equal(t, 0, s.take(into))
	})
}

// With Traits.Gather, deliveries that finish far apart are settled immediately. Those that finish
// close together wait until Gather of them are ready or gatherTime has passed.
func TestSettleQueue_GathersFrequentSettlements(t *testing.T) {
	settledAfter := func(f *fakeSource, ids ...string) int {
		for _, id := range ids {
			f.session(1).incoming <- deliveries(id)
			synctest.Wait()
		}
		return len(f.session(1).settlements())
	}
	withRuntime(t, Traits{Gather: 3, Settlers: 2}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		assert.Equal(t, 2, settledAfter(f, "a", "b"), "the first two are settled immediately, and start the gathering")
		assert.Equal(t, 2, settledAfter(f, "c", "d"), "too few")
		assert.Equal(t, 5, settledAfter(f, "e"), "enough")
		assert.Len(t, f.session(1).settleCalls(), 3)
		assert.Equal(t, 5, settledAfter(f, "f"))
		time.Sleep(gatherTime)
		synctest.Wait()
		assert.Equal(t, 6, settledAfter(f), "it has waited long enough")
		assert.Equal(t, 7, settledAfter(f, "g", "h"), "after a lone settlement, the next one does not wait")
		require.NoError(t, r.stop())
		assert.Equal(t, 8, settledAfter(f), "a drain leaves none behind")
	})
	withRuntime(t, Traits{Gather: 3}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for i, id := range []string{"a", "b", "c", "d"} {
			assert.Equal(t, i+1, settledAfter(f, id), "they are too far apart")
			time.Sleep(gatherGap)
		}
	})
	withRuntime(t, Traits{Gather: 3}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		assert.Equal(t, 2, settledAfter(f, "a", "b", "c"))
		time.Sleep(2 * gatherGap)
		assert.Equal(t, 5, settledAfter(f, "d", "e", "f"), "three in two gaps are close on average, so that the next waits")
	})
	withRuntime(t, Traits{Gather: 3}, Options{Lane: func(*Delivery) string { return "one" }}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		assert.Equal(t, 3, settledAfter(f, "a", "b", "c"), "gathering is off with lanes")
	})
}
