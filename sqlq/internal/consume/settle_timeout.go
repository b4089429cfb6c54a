package consume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file limits how long settlements and renewals wait for locks. A short limit keeps one locked row
// from delaying the others. A slow database looks like a lock, so the limit grows until a write
// succeeds. A [leaseShare] bounds these limits.

const (
	maxWriteTime = 15 * time.Second
	// extensionShare keeps extended tries of single rows to a fifth of one settler's time.
	extensionShare = 5
)

// timeLimit adapts a timeout to the speed of the database. It is safe for concurrent use.
type timeLimit struct {
	mu            sync.Mutex // guards the fields below
	needed        time.Duration
	nextExtension time.Time
}

// atLeast returns the limit for the next write.
func (l *timeLimit) atLeast(least time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(least, min(l.needed, maxWriteTime))
}

// run runs a write that may take the given time, and adapts the limit to its result.
func (l *timeLimit) run(ctx context.Context, most time.Duration, write func(context.Context) error) error {
	began := time.Now()
	err := withTimeout(ctx, most, write)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil:
		l.needed = 2 * time.Since(began)
	case errors.Is(err, ErrWaited):
		l.needed = max(l.needed, 2*most)
	}
	return err
}

// mayExtend reports whether one row may now get the given time, which exceeds the limit.
func (l *timeLimit) mayExtend(to time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Before(l.nextExtension) {
		return false
	}
	l.nextExtension = now.Add(extensionShare * to)
	return true
}

// withTimeout runs an operation, and returns [ErrWaited] if it takes too long.
func withTimeout(ctx context.Context, most time.Duration, do func(context.Context) error) error {
	brief, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	err := do(brief)
	if err != nil && brief.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", ErrWaited, err)
	}
	return err
}

// endsWaits reports whether the database limits lock waits by itself.
func (s *settler) endsWaits() bool {
	server, ok := s.queue.DB.Dialect.(schema.Server)
	return !ok || server.EndsWaits()
}

// withLockTimeout runs a write of leased rows that may wait for a lock, and cancels it early enough
// to continue without the locked row.
func (s *settler) withLockTimeout(ctx context.Context, l *timeLimit, most time.Duration, do func(context.Context) error) error {
	if s.endsWaits() {
		return do(ctx)
	}
	return l.run(ctx, most, do)
}

// withDeadlineShare is like withLockTimeout for rows without a lease. Each try gets a third of the
// remaining time.
func (s *settler) withDeadlineShare(ctx context.Context, do func(context.Context) error) error {
	end, ok := ctx.Deadline()
	if !ok || s.endsWaits() {
		return do(ctx)
	}
	return withTimeout(ctx, time.Until(end)/3, do)
}

// lockTimeout returns how long a statement about leased rows may wait.
func (s *settler) lockTimeout(l *timeLimit) time.Duration {
	const least, most = 250 * time.Millisecond, time.Second
	return l.atLeast(min(max(s.span/10, least), s.span/8, most))
}

// rowTimeout extends limit for a row that has timed out alone, for example in a slow trigger, while
// faster rows keep the limit low. The row's lease is not renewed meanwhile, which bounds the time.
func (s *settler) rowTimeout(j *job, limit time.Duration) time.Duration {
	longer := backoff.Double(limit, min(s.span/3, maxWriteTime), j.timeouts)
	if longer > limit && !j.locked && s.writeLimit.mayExtend(longer) {
		return longer
	}
	return limit
}
