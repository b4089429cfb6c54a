package consume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file runs settlements and renewals under the time limits of write_limits.go.

// lockLimiter is a dialect whose driver applies admission.Call.LockTimeout precisely, in any pool.
type lockLimiter interface{ LimitsLockWaits() }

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

// lockTimeout returns how long such a write first waits for a lock.
func (s *core) lockTimeout() time.Duration { return s.leasedWrite().limits().lock }

// leasedWrite describes the first try of a write on the session's server.
func (s *core) leasedWrite() leasedWrite {
	_, limitsLocks := s.queue.DB.Dialect.(lockLimiter)
	return leasedWrite{lease: s.span, latency: database.Line(s.queue.DB).Latency(), limitsLocks: limitsLocks, reportsLocks: s.reportsLocks()}
}

// writeLeased runs one transaction about rows whose writes have timed out that often. Its time starts when
// it has its slot. locked reports that it has failed for what may be a lock.
func (s *core) writeLeased(ctx context.Context, rows []*row, timeouts int, write func(context.Context) error) (locked bool, err error) {
	if _, ok := s.queue.DB.Dialect.(schema.Server); !ok {
		return false, write(ctx)
	}
	w := s.leasedWrite()
	w.timeouts = timeouts
	w.claimTook = rows[0].flight.Lease().Took
	ctx, leave := s.admitWrite(ctx, w.limits().lock)
	defer leave()
	w.share = s.shareOf(rows...) // the wait for the slot has used up part of the leases
	w.latency = database.Line(s.queue.DB).Latency()
	limits := w.limits()
	err = s.withLimitUpTo(ctx, limits.statement, limits.slowStatement, write)
	slow := 2*database.Line(s.queue.DB).Latency() > time.Second
	switch class := s.classify(err); {
	case errors.Is(err, database.ErrWaited): // the report may be late, or the abandoned statement may hold the locks
		return !slow, err
	case w.limitsLocks && class.Locked && !class.RejectsRow:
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
