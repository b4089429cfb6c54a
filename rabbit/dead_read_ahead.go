package rabbit

import (
	"sync/atomic"
	"time"
)

const (
	maxReadAhead     = 1 << 20 // bytes that are read while the receiver is busy
	deliveryOverhead = 1 << 10 // assumed bytes of a delivery in addition to its body
	maxReadPause     = 5 * time.Second
)

// readAhead stops reading from a connection while its only receiver is busy. Prefetch counts
// messages, not bytes, and amqp091-go buffers all that arrives. With readAhead, prefetched bodies
// stay on the server until the receiver asks for them.
type readAhead struct {
	maxPause time.Duration // longer pauses would miss heartbeats

	credit atomic.Int64 // bytes that may be read while the receiver is busy
	busy   atomic.Bool
	taken  atomic.Int64 // deliveries so far
}

// limitReadAhead applies a readAhead to c, which must have no other users.
func limitReadAhead(c *conn) *readAhead {
	r := &readAhead{maxPause: maxReadPause}
	if heartbeat := c.Config.Heartbeat; heartbeat > 0 {
		r.maxPause = min(r.maxPause, heartbeat/2)
	}
	c.raw.ahead.Store(r)
	return r
}

// took reports that the receiver is busy with a delivery whose body has the given size.
func (r *readAhead) took(size int) {
	r.busy.Store(true)
	r.taken.Add(1)
	r.credit.Store(min(max(r.credit.Load(), 0)+int64(size)+deliveryOverhead, maxReadAhead))
}

// waiting reports that the receiver waits for the server.
func (r *readAhead) waiting() { r.busy.Store(false) }

// admit blocks until the connection may be read. A receiver also waits briefly between deliveries
// that are already buffered, so it counts as starved only if it took none during a whole poll.
func (r *readAhead) admit() {
	for began := time.Now(); r.credit.Load() <= 0; {
		taken := r.taken.Load()
		time.Sleep(time.Millisecond)
		if time.Since(began) > r.maxPause {
			r.waiting()
		}
		if !r.busy.Load() && r.taken.Load() == taken {
			r.credit.Store(maxReadAhead)
		}
	}
}

// spend records bytes that were read.
func (r *readAhead) spend(n int) { r.credit.Add(int64(-n)) }
