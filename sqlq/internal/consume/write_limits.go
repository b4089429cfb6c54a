package consume

import (
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
)

// This file computes the time limits of settlements and renewals. The server reports a lock, so that one
// locked row does not delay the others. The lease limits everything else, such as a silent connection.

// leasedWrite is everything that the limits of one write of leased rows depend on.
type leasedWrite struct {
	lease     time.Duration // the full length of a lease
	share     leaseShare
	claimTook time.Duration // the duration of the rows' claim, or 0
	latency   time.Duration // the server's recent response time
	timeouts  int           // how often earlier tries have timed out

	limitsLocks  bool // the dialect is a lockLimiter
	reportsLocks bool // see [core.reportsLocks]
}

// writeLimits are the time limits of one write.
type writeLimits struct {
	lock          time.Duration // the server ends a wait for a lock
	statement     time.Duration // the client cancels a statement; 0 is unlimited
	slowStatement time.Duration // while the server is slow, statement can grow up to this
}

// limits returns the limits of the write. Its lock timeout does not depend on share.
func (w leasedWrite) limits() writeLimits {
	limits := writeLimits{
		lock:          w.lockWait(w.claimTook),
		statement:     w.share.limit(w.timeouts),
		slowStatement: w.share.left * 2 / 3, // a silent connection must still leave time for another
	}
	// Each try joins the end of a contended lock's queue, so short waits might never reach its front.
	// After the second timeout, the wait therefore doubles with each try.
	if w.limitsLocks && w.timeouts > 1 {
		limits.lock = backoff.Double(limits.lock, w.lease/3, w.timeouts-1)
	}
	// A wrapped *sql.DB keeps the application's lock timeout, so the server may not report a lock in time.
	// The client ends the first try instead, usually after a second, and takes that as a sign of a lock.
	if !w.reportsLocks && w.timeouts == 0 {
		limits.statement = max(w.lockWait(0), 2*w.share.took)
	}
	return limits
}

// lockWait returns how long a first try waits for a lock. On a slow server, it outlasts an ordinary transaction:
// on MariaDB, each claim keeps the leased rows that it has passed locked until it commits.
func (w leasedWrite) lockWait(claimTook time.Duration) time.Duration {
	const least, most = 250 * time.Millisecond, time.Second
	usual := min(max(w.lease/10, least), w.lease/8, most)
	transaction := max(2*w.latency, claimTook)
	return max(usual, min(transaction, w.lease/6))
}

// minTry is the shortest time limit that a lease imposes.
const minTry = 1500 * time.Millisecond

// leaseShare limits a write of leased rows to a share of the lease that remains, so that a silent
// connection leaves time to try another. The zero value imposes no limit.
type leaseShare struct {
	left  time.Duration // of the lease that ends first, among those that have not ended
	took  time.Duration // by the slowest write of a token, which shows how slow the table is
	fresh bool          // more than half of that lease remains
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
