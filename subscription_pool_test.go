package settle

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// Only one worker is being woken at a time, however many deliveries arrive. It wakes the next
// before it runs its handler, which may block.
func TestWorkerPool_EachWorkerWakesTheNext(t *testing.T) {
	q := newIntake(10)
	called := 0
	for range 8 {
		q.workers.unstarted = append(q.workers.unstarted, func() { called++ })
	}
	q.put(deliveries("a", "b"), 0)
	q.put(deliveries("c"), 0)
	for want := 1; want <= 3; want++ {
		assert.Equal(t, want, called)
		q.workerStarted()
		q.next(0, make([]*Delivery, 1))
	}
	assert.Equal(t, 3, called, "no delivery is left for a fourth worker")
}
