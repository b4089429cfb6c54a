package consume

import (
	"context"
	"sync"

	"github.com/settlemq/settle"
)

// aheadGuard limits the attempts that crashes cost under Table.ClaimAhead. Only first attempts wait for
// a worker, so a row loses at most one attempt without running. A later attempt may be the message
// that crashed the process, so nothing is claimed ahead while one is running. A row with an attempt limit of
// 1 is treated like a later attempt, because a crash would dead-letter it.
//
// It is nil in a session without ClaimAhead.
type aheadGuard struct {
	slots int // the rows that the workers can run concurrently

	mu       sync.Mutex // guards the fields below, row.occupies and row.cannotWait
	claiming int        // rows that running claims may return
	busy     int        // delivered rows whose handlers have not returned
	retries  int        // those of them that could not wait
	cautious bool       // the last claim found a row that cannot wait
	changed  chan struct{}
}

// await blocks until ready reports true. The caller holds mu, which is released during the wait.
func (g *aheadGuard) await(ctx context.Context, stopped <-chan struct{}, ready func() bool) error {
	for !ready() {
		if err := stopError(ctx, stopped); err != nil {
			return err
		}
		if g.changed == nil {
			g.changed = make(chan struct{})
		}
		changed := g.changed
		g.mu.Unlock()
		select {
		case <-changed:
		case <-stopped:
		case <-ctx.Done():
		}
		g.mu.Lock()
	}
	return nil
}

// signal wakes the callers of await. The caller holds mu.
func (g *aheadGuard) signal() {
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

// reserve waits until a claim may run, and returns how many rows it may take, up to most. Unless it
// fails, the caller must pass that number to [consumer.admit].
func (g *aheadGuard) reserve(ctx context.Context, stopped <-chan struct{}, most int) (n int, err error) {
	if g == nil {
		return most, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	err = g.await(ctx, stopped, func() bool {
		n = most
		if g.cautious || g.retries > 0 {
			n = min(most, g.slots-g.busy-g.claiming)
		}
		return n > 0
	})
	if err == nil {
		g.claiming += n
	}
	return n, err
}

// handled records that a delivery no longer needs a worker.
func (g *aheadGuard) handled(d *settle.Delivery) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r, ok := d.Native.(*row); ok && r.sess.ahead == g && r.occupies {
		r.occupies = false
		g.busy--
		if r.cannotWait {
			g.retries--
		}
		g.signal()
	}
}

// admit returns the claimed rows that may be delivered. It releases the first row that cannot wait but
// would have to, and the rows behind it.
func (s *consumer) admit(ctx context.Context, reserved int, rows []*row) []*row {
	g := s.ahead
	if g == nil {
		return rows
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	n := 0
	for g.cautious = false; n < len(rows); n++ {
		if rows[n].cannotWait = rows[n].Attempt > 1 || rows[n].HasOneAttempt(); rows[n].cannotWait {
			g.cautious = true
			if g.busy >= g.slots {
				break
			}
			g.retries++
		}
		rows[n].occupies = true
		g.busy++
	}
	retried := g.cautious
	if n < len(rows) {
		g.mu.Unlock()
		s.releaseWithheld(s.background, rows[n:])
		g.mu.Lock()
	}
	g.claiming -= reserved
	g.signal()
	if retried && n > 0 { // a concurrent claim may have rows to release before this one can crash the process
		_ = g.await(ctx, s.stopped, func() bool { return g.busy+g.claiming <= g.slots || g.claiming == 0 })
	}
	return rows[:n]
}
