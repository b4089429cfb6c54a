package consume

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file counts the claims of a quiet queue as polls. All queues claim when they start, and
// every replica may answer a notification, so most of those claims find nothing.

// busyAfterRow is how long after its last row a queue without a backlog counts as busy.
const busyAfterRow = 100 * time.Millisecond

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

// claimCall describes the session's next claim, or a query that precedes it.
func (s *core) claimCall() admission.Call {
	a := &s.activity
	a.mu.Lock()
	defer a.mu.Unlock()
	call := s.call(admission.Poll)
	switch {
	case a.backlog || time.Since(a.lastRow) < database.Line(s.queue.DB).Patience(busyAfterRow):
		call.Class = admission.Claim
	case a.lastRow.IsZero() && !a.polled.Load(): // all queues make their first one together
		call.Within = database.CallTimeout / 2
	}
	return call
}

// admitCall is like [core.callContext], but first waits for one slot for all statements of the call.
func (s *core) admitCall(ctx context.Context) (_ context.Context, end func()) {
	ctx, leave := database.Line(s.queue.DB).Enter(ctx, s.claimCall(), 0)
	if ctx.Err() != nil {
		return ctx, leave
	}
	ctx, cancel := s.callContext(ctx)
	return ctx, func() {
		cancel()
		leave()
	}
}
