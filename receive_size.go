package settle

import (
	"sync/atomic"
	"time"
)

// receiveSizer limits the deliveries per Receive of a source that claims only for idle workers.
//
// Workers that start together also finish together. Without a limit they would then all wait for one
// large claim, and the server would be idle while they all run. So a Receive serves only as many
// workers as become idle during one call, which spreads them evenly. If handlers are much faster than
// the source, that is all of them.
//
// It belongs to one session. Its methods are safe for concurrent use, and a nil *receiveSizer
// limits nothing.
type receiveSizer struct {
	workers int
	least   int // the lowest limit

	receiving, handling movingAverage
}

const (
	minReceiveSize = 16
	maxReceives    = 6 // the most calls in which all workers get a delivery
)

// newReceiveSizer returns nil if the source prefetches, or its calls are small anyway.
func newReceiveSizer(t *Traits, r *Registration) *receiveSizer {
	least := max(r.Workers/maxReceives, minReceiveSize)
	if t.Prefetch != r.Workers || r.Batch > 1 || t.Whole || least >= min(r.Workers, t.MaxReceive) {
		return nil
	}
	return &receiveSizer{workers: r.Workers, least: least}
}

// limit returns how many deliveries, up to capacity, the next Receive may return.
func (z *receiveSizer) limit(capacity int) int {
	if z == nil {
		return capacity
	}
	receiving := z.receiving.Load()
	handling := z.handling.Load()
	if handling <= receiving {
		return capacity
	}
	return min(capacity, max(z.least, int(float64(z.workers)*float64(receiving)/float64(receiving+handling))))
}

// overlap returns the least free capacity for a Receive while another is running. Many small
// claims cost the server more time than they save.
func (z *receiveSizer) overlap() int {
	if z == nil {
		return 1
	}
	return z.workers / 3
}

// now returns the start time for received.
func (z *receiveSizer) now() (t time.Time) {
	if z != nil {
		t = time.Now()
	}
	return t
}

// received records a Receive that filled its buffer. If it waited for messages first, the limit is
// too high for a while, which is harmless.
func (z *receiveSizer) received(began time.Time) {
	if z != nil {
		z.receiving.add(min(time.Since(began), time.Duration(z.handling.Load())+time.Millisecond))
	}
}

// handled records that d no longer occupies its worker.
func (z *receiveSizer) handled(d *Delivery) {
	if z != nil {
		z.handling.add(d.age())
	}
}

// movingAverage is an exponential moving average of durations. Concurrent updates may be lost.
type movingAverage struct{ atomic.Int64 }

func (a *movingAverage) add(d time.Duration) {
	old := a.Load()
	a.Store(old + (int64(d)-old)/8)
}
