package settle

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// However much comes, one worker is on its way at a time. It calls the next before its handler can keep it.
func TestEachWorkerCallsTheNext(t *testing.T) {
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
	assert.Equal(t, 3, called, "nothing is left for another")
}
