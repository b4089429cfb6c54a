package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file ends a sleep whose context the handler has cancelled.

// cancelledSleep is a Sleep that has returned the error of its context.
type cancelledSleep struct {
	err   error
	until time.Time
}

// cancelSleep returns the error of ctx if the handler has cancelled a sleep that would last until the
// given time, and otherwise nil. errgroup.WithContext also cancels ctx when another branch sleeps, snoozes
// or has a failed step. That does not end this sleep.
func (c *stepCall) cancelSleep(ctx context.Context, until time.Time) error {
	s := c.stepper
	if !c.cancellable || !errors.Is(ctx.Err(), context.Canceled) || s.execution.Err() != nil {
		return nil
	}
	cause := context.Cause(ctx)
	_, branchSnoozes := errors.AsType[*settle.SnoozeError](cause)
	s.mu.Lock()
	defer s.mu.Unlock()
	stepFailed := slices.ContainsFunc(s.sleeps.failures, func(f stepFailure) bool { return f.call != nil && includes(cause, f.err) })
	if branchSnoozes || stepFailed || !s.sleeps.wake.IsZero() {
		return nil
	}
	if cause != ctx.Err() {
		s.sleeps.failures = append(s.sleeps.failures, stepFailure{err: cause, optional: true})
	}
	err := stepError(c.name, ctx.Err())
	s.sleeps.cancelled = append(s.sleeps.cancelled, cancelledSleep{err, until})
	c.cancelled = true
	return err
}

// noteInterruptedSleep records that a Sleep returns err because the whole run was cancelled before the
// sleep could begin. The handler cannot tell that error from a cancellation of its own, and may ignore it.
func noteInterruptedSleep(ctx context.Context, err error) {
	x, ok := ctx.Value(executionKey{}).(*execution)
	if !ok || x.steps.Load() == nil || !errors.Is(err, context.Canceled) || x.Err() == nil {
		return
	}
	s := x.steps.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sleeps.interrupted = true
}

// resumeCancelled suspends the job for each cancelled sleep whose error the handler has returned. Such a
// handler treats every error of Sleep as a snooze, and would otherwise fail on each attempt.
func (z *sleepState) resumeCancelled(returned error) {
	for _, sleep := range z.cancelled {
		if !includes(returned, sleep.err) {
			continue
		}
		z.errs = append(slices.Clip(z.errs), sleep.err)
		if z.wake.IsZero() || sleep.until.Before(z.wake) {
			z.wake = sleep.until
		}
	}
}
