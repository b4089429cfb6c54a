package consume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file limits the time of settlements and renewals. The server reports a lock, so that one locked
// row does not delay the others. The lease limits everything else, such as a silent connection.

// minTry is the shortest time limit that a lease imposes.
const minTry = 1500 * time.Millisecond

// lockLimiter is a dialect whose driver applies admission.Call.LockTimeout precisely, in any pool.
type lockLimiter interface{ LimitsLockWaits() }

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

// shareOf returns the share of the leases of some rows.
func (s *core) shareOf(rows ...*row) (share leaseShare) {
	for _, r := range rows {
		share.add(s, r.flight.Lease())
	}
	return share
}

// minIdleTimeout is the shortest idle timeout that a lease imposes. A busy process can stall for a second.
const minIdleTimeout = 2 * time.Second

// call describes a call of the session. If the process is lost during the call's transaction, its locks can
// block the renewals of other processes. The server must therefore end it well within a lease.
func (s *core) call(class admission.Class) admission.Call {
	call := admission.Call{Class: class, Table: s.queue.Table.Name}
	if s.span > 0 {
		call.IdleTimeout = min(max(s.span/3, minIdleTimeout), admission.DefaultIdleTimeout)
	}
	return call
}

// asLease marks the statements that belong to a settlement or a renewal.
func (s *core) asLease(ctx context.Context) context.Context {
	return database.Line(s.queue.DB).As(ctx, s.call(admission.Lease))
}

// admitWrite waits for the slot of a write of leased rows.
func (s *core) admitWrite(ctx context.Context, lockTimeout time.Duration) (_ context.Context, leave func()) {
	call := s.call(admission.Lease)
	call.LockTimeout = lockTimeout
	return database.Line(s.queue.DB).Enter(ctx, call, 0)
}

// lockTimeout returns how long such a write waits for a lock. claimTook is the duration of the rows' claim, or 0.
// On a slow server, it outlasts an ordinary transaction: on MariaDB, each claim keeps the leased rows that it
// has passed locked until it commits.
func (s *core) lockTimeout(claimTook time.Duration) time.Duration {
	const least, most = 250 * time.Millisecond, time.Second
	usual := min(max(s.span/10, least), s.span/8, most)
	transaction := max(2*database.Line(s.queue.DB).Latency(), claimTook)
	return max(usual, min(transaction, s.span/6))
}

// writeLeased runs one transaction about rows whose writes have timed out that often. Its time starts when
// it has its slot. locked reports that it has failed for what may be a lock.
func (s *core) writeLeased(ctx context.Context, rows []*row, timeouts int, write func(context.Context) error) (locked bool, err error) {
	if _, ok := s.queue.DB.Dialect.(schema.Server); !ok {
		return false, write(ctx)
	}
	lockTimeout := s.lockTimeout(rows[0].flight.Lease().Took)
	_, limitsLocks := s.queue.DB.Dialect.(lockLimiter)
	if limitsLocks && timeouts > 1 { // each try joins the end of a contended lock's queue
		lockTimeout = backoff.Double(lockTimeout, s.span/3, timeouts-1)
	}
	ctx, leave := s.admitWrite(ctx, lockTimeout)
	defer leave()
	share := s.shareOf(rows...)
	limit := share.limit(timeouts)
	if !s.reportsLocks() && timeouts == 0 { // the application's session has its own lock timeout
		limit = max(s.lockTimeout(0), 2*share.took)
	}
	most := share.left * 2 / 3 // on a slow server too, a silent connection must leave time for another
	err = s.withLimitUpTo(ctx, limit, most, write)
	slow := 2*database.Line(s.queue.DB).Latency() > time.Second
	switch class := s.classify(err); {
	case errors.Is(err, database.ErrWaited): // the report may be late, or the abandoned statement may hold the locks
		return !slow, err
	case limitsLocks && class.Locked && !class.RejectsRow:
		return true, fmt.Errorf("%w: %w", database.ErrWaited, err)
	default:
		return class.Waited, err
	}
}

// reportsLocks reports whether the server ends a lock wait after a second or so.
func (s *core) reportsLocks() bool {
	_, limitsLocks := s.queue.DB.Dialect.(lockLimiter)
	server, ok := s.queue.DB.Dialect.(schema.Server)
	return limitsLocks || ok && server.EndsWaits()
}

// timedOut reports whether err means that a write has reached its time limit, and not a lock timeout.
func (s *core) timedOut(err error) bool {
	return errors.Is(err, database.ErrWaited) && !s.classify(err).Locked
}

// withLimit runs an operation under an [admission.Line.Limit], and returns [database.ErrWaited] if it takes too long.
func (s *core) withLimit(ctx context.Context, limit time.Duration, do func(context.Context) error) error {
	return s.withLimitUpTo(ctx, limit, database.CallTimeout, do)
}

// withLimitUpTo is withLimit with an [admission.Line.LimitUpTo].
func (s *core) withLimitUpTo(ctx context.Context, limit, most time.Duration, do func(context.Context) error) error {
	brief, cancel := database.Line(s.queue.DB).LimitUpTo(ctx, limit, most)
	defer cancel()
	err := do(brief)
	if err != nil && brief.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", database.ErrWaited, err)
	}
	return err
}

// withDeadlineShare runs a write on the connection that holds its rows. A lock timeout would roll back a
// handler's work too early, so each try gets a third of the remaining time.
func (s *core) withDeadlineShare(ctx context.Context, do func(context.Context) error) error {
	end, timed := ctx.Deadline()
	server, ok := s.queue.DB.Dialect.(schema.Server)
	if !timed || !ok || server.EndsWaits() {
		return do(ctx)
	}
	return s.withLimit(ctx, time.Until(end)/3, do)
}
