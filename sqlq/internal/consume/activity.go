package consume

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file counts the claims of a quiet queue as housekeeping. All queues claim when they start, and
// every replica may answer a notification, so most of those claims find nothing.

const (
	// busyAfterRow is how long after its last row a queue without a backlog counts as busy.
	busyAfterRow = 100 * time.Millisecond
	// claimTurn is the longest that a later claim waits for a turn. It then continues without one.
	claimTurn = 2 * time.Second
)

// activity is what the claims of a session have found. It is safe for concurrent use.
type activity struct {
	polled atomic.Bool // a poll has ended

	mu      sync.Mutex // guards the fields below
	backlog bool       // the last claim was full
	lastRow time.Time
}

// record notes the result of a claim that asked for most rows.
func (a *activity) record(found, most int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.backlog = found >= most
	if found > 0 {
		a.lastRow = time.Now()
	}
}

// turnIfQuiet is like [Housekeeping] for a claim or a poll. For a busy queue, it returns ctx.
func (s *consumer) turnIfQuiet(ctx context.Context, limit time.Duration) (_ context.Context, end func()) {
	a := &s.activity
	a.mu.Lock()
	busy := a.backlog || time.Since(a.lastRow) < busyAfterRow
	first := a.lastRow.IsZero() && !a.polled.Load()
	a.mu.Unlock()
	switch {
	case busy:
		return ctx, func() {}
	case first:
		return Housekeeping(ctx, s.queue.DB, driver.FirstPoll, callTimeout)
	}
	return Housekeeping(ctx, s.queue.DB, driver.Poll, limit)
}
