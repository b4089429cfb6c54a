// Package ctxtime combines contexts with timers: sleeps that end early, and contexts that end late.
package ctxtime

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Sleep waits for d and returns true, or returns false when ctx ends first. If d is not positive,
// it only reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d <= 0 {
		return ctx.Err() == nil
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Err is like ctx.Err, but the error also matches the cause of ctx.
func Err(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); err != nil && !errors.Is(cause, err) {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}

// Detach returns a context for a call that should finish although ctx ends. It has the values of
// ctx, and ends after timeout or a grace period after ctx, whichever comes first.
func Detach(ctx context.Context, timeout, grace time.Duration) (context.Context, context.CancelFunc) {
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	return call, cancelAfter(ctx, grace, cancel)
}

// Outlive returns a child of parent that also ends a grace period after ctx.
func Outlive(parent, ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	call, cancel := context.WithCancel(parent)
	return call, cancelAfter(ctx, grace, cancel)
}

// cancelAfter calls cancel a grace period after ctx ends. The result cancels immediately.
func cancelAfter(ctx context.Context, grace time.Duration, cancel context.CancelFunc) context.CancelFunc {
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	return func() {
		stop()
		cancel()
	}
}
