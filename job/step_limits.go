package job

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow/history"
)

// This file applies the attempt limit and the backoff of one step. Each start is stored in the step's mark before
// its function runs, so a crash cannot hide one.

// checkLimits rejects the settings that a step cannot have.
func (c *stepCall) checkLimits() error {
	switch p := &c.limits; {
	case p.timeout < 0, p.maxAttempts < 0:
		return settle.Permanent(errors.New("its Timeout or MaxAttempts is negative; use a positive value, or remove it"))
	case p.version != nil, p.former != nil, p.defaults != nil:
		return settle.Permanent(errors.New("a step accepts only the settings MaxAttempts, Timeout and Backoff; pass the others to job.Define"))
	}
	return nil
}

// countStart stores one more start of the step, and returns its mark.
func (c *stepCall) countStart(ctx context.Context) (steplog.Entry, error) {
	mark := c.Mark()
	switch {
	case mark.Starts < c.limits.maxAttempts:
		mark.Starts++
		mark.Failure = nil
		return mark, c.store(ctx, history.Storing(mark))
	case mark.Failure != nil:
		c.ending = history.Failed
		return mark, settle.Permanent(mark.Failure)
	}
	return mark, c.interrupted()
}

// isLastStart reports whether the step may not start again after the start that mark counts.
func (c *stepCall) isLastStart(mark steplog.Entry) bool {
	return c.limits.maxAttempts > 0 && mark.Starts >= c.limits.maxAttempts
}

// interrupted dead-letters the job, because the step's last start has not ended with a result or a failure.
func (c *stepCall) interrupted() error {
	err := settle.Permanent(fmt.Errorf("its last start has an unknown effect: %w; check the effect, and resume the job to start the step again", settle.ErrInterrupted))
	c.ending = history.Broken
	c.stepper.Abort(stepError(c.Name, err))
	return err
}

// hasEnded reports whether ctx has ended. A connection with the same deadline can fail before ctx.Err notices that.
func hasEnded(ctx context.Context) bool {
	deadline, isTimed := ctx.Deadline()
	return ctx.Err() != nil || isTimed && time.Until(deadline) <= 0
}

// failed returns the error of a step whose start has ended with err.
func (c *stepCall) failed(ctx context.Context, mark steplog.Entry, err error) error {
	x := c.stepper.execution
	switch {
	case c.Waits(), history.IsSnooze(err):
		if mark.Starts == 0 {
			return err
		}
		mark.Starts--
		return errors.Join(err, c.store(ctx, history.Storing(mark)))

	// A cancelled job keeps that state. Its resume renews the count.
	case c.isLastStart(mark) && hasEnded(ctx) && !errors.Is(context.Cause(x), settle.ErrCancelled):
		return errors.Join(c.interrupted(), err)
	case c.isLastStart(mark) && !hasEnded(ctx) && c.ending == history.Failed && c.MayStoreFailure():
		mark.Failure = steplog.FailureOf(err)
		if failed := c.store(ctx, history.Storing(mark)); failed != nil {
			c.ending = history.Broken
			return errors.Join(err, failed)
		}
		return settle.Permanent(err)
	case c.limits.backoff == nil:
		return err
	case mark.Starts > 0:
		return &delayedError{err, c.limits.backoff.Delay(mark.Starts)}
	}
	return &delayedError{err, c.limits.backoff.Delay(x.attempt(x.delivery))}
}

// delayedError is the failure of a step that has its own backoff.
type delayedError struct {
	error
	delay time.Duration
}

func (e *delayedError) Unwrap() error { return e.error }
