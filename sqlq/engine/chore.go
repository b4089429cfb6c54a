package engine

import (
	"context"
	"math"
	"sync/atomic"
	"time"
)

// chore is something that one of the receivers of a session asks the database for now and then, between claims.
type chore struct {
	next atomic.Int64 // when, as a time since the session began
}

// cadence is how often a chore comes, and how long it may take.
type cadence struct {
	least, most time.Duration // between two; within these it has one part in busyShare of the time
	limit       time.Duration
}

// do calls ask if it is time, and no other receiver does.
func (c *chore) do(ctx context.Context, s *core, by cadence, ask func(context.Context)) {
	next, began := c.next.Load(), time.Since(s.epoch)
	if int64(began) < next || !c.next.CompareAndSwap(next, math.MaxInt64) {
		return
	}
	ctx, cancel := s.patient(ctx)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, by.limit)
	defer cancel()
	ask(ctx)
	ended := time.Since(s.epoch)
	c.next.Store(int64(ended + min(max(by.least, busyShare*(ended-began)), by.most)))
}
