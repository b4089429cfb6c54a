package consume

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/internal/inflight"
)

// minTry is the shortest time limit that a lease imposes. It exceeds the time after which a server
// ends a lock wait by itself.
const minTry = 1500 * time.Millisecond

// leaseShare limits a write of leased rows to a share of the lease that remains, so that a silent
// connection leaves time to try another. The zero value imposes no limit.
type leaseShare struct {
	left  time.Duration // of the lease that ends first, among those that have not ended
	took  time.Duration // by the slowest write of a token, which shows how slow the table is
	fresh bool          // more than half of that lease remains
}

// add includes a row of the write.
func (sh *leaseShare) add(s *core, lease inflight.Lease) {
	if s.queue.DB.OneWriter { // it has no network, and its statements cannot be cancelled
		return
	}
	sh.took = max(sh.took, lease.Took)
	left := lease.Written + s.span - s.now()
	if left > 0 && (sh.left == 0 || left < sh.left) {
		sh.left = left
		sh.fresh = left > s.span/2
	}
}

// limit returns the time for a write that has timed out that often, or 0 for no limit.
//
// The first try is short, because its connection may have been dead in the pool. A timeout makes the
// pool check its connections, so later tries get most of what remains. A write that has timed out twice
// although its lease was renewed is slow, and gets the time that it needs.
func (sh leaseShare) limit(timeouts int) time.Duration {
	share := sh.left * 3 / 4
	switch {
	case sh.left == 0, timeouts >= 2 && sh.fresh:
		return 0
	case timeouts == 0:
		share = sh.left / 4
	}
	return max(share, 2*sh.took, minTry)
}

// run runs the write under its limit, and returns [ErrWaited] if it takes too long.
func (sh leaseShare) run(ctx context.Context, timeouts int, write func(context.Context) error) error {
	limit := sh.limit(timeouts)
	if limit == 0 {
		return write(ctx)
	}
	return withTimeout(ctx, limit, write)
}
