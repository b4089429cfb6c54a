package job

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow/history"
)

// Try is like [Step], but also stores a final failure, so that the handler can compensate for it:
//
//	_, failure, err := job.Try(ctx, "ship", ship, job.MaxAttempts(5))
//	if failure != nil { // no run ships this order again
//		_, err = job.Step(ctx, "refund", refund)
//	}
//	return err // a retry or a wait
//
// A failure is final if it is permanent, as a [*ChildError] is, or if it ends the last attempt of the step
// or of the job. Try returns it as failure, in this and every later run, and no resume or redrive calls fn
// again. Any other error is returned as err, and stops ctx like that of a Step. That includes a wait, a
// snooze, an error of settle such as [ErrStepChanged], and any error after ctx has ended. To limit the time
// of fn, pass [Timeout].
//
// failure is permanent, and is the same value in every run. It has the text of fn's error, and [errors.Is] matches a
// sentinel in it by type and text. Its fields are not stored, so [errors.As] does not find them.
//
// fn may contain steps and waits. Try returns failure only when all child jobs that fn has started have ended.
func Try[R any](ctx context.Context, name string, fn func(ctx context.Context) (R, error), settings ...Setting) (result R, failure, err error) {
	c := newCall(name, steplog.Step, settings)
	c.IsTry = true
	result, err = iterate(ctx, c, result, runThenStore, asIteration(fn))
	if final, ok := err.(finalFailure); ok {
		return result, final.error, nil
	}
	return result, nil, err
}

// finalFailure carries a stored failure to [Try]. It is never wrapped.
type finalFailure struct{ error }

func isFinalFailure(err error) bool {
	_, ok := err.(finalFailure)
	return ok
}

// isFinal reports whether a Try stores the error of its function. mark counts that start.
func (c *stepCall) isFinal(ctx context.Context, mark steplog.Entry, err error) bool {
	x := c.stepper.execution
	switch {
	case !c.IsTry, !c.MayStoreFailure(), hasEnded(ctx):
		return false
	case errors.Is(err, ErrDataLoss), errors.Is(err, ErrTooLarge):
		// The work may have succeeded, and the code needs a fix.
		return false
	case settle.IsPermanent(err):
		return true
	}
	return !history.IsSnooze(err) && (c.isLastStart(mark) || x.delivery.Final && !x.progressed())
}

// storedFailure returns the final failure of a step, once all children that it has started have ended.
func (c *stepCall) storedFailure(ctx context.Context) error {
	failure := settle.Permanent(c.Entry.Failure)
	if !c.IsTry { // it was one when it failed
		c.ending = history.Failed
		return failure
	}
	if calls := c.OpenCalls(); len(calls) > 0 {
		if err := c.endCalls(ctx, calls); err != nil {
			return err
		}
	}
	c.ending = history.Finished
	return finalFailure{failure}
}

// endCalls waits for the calls inside a failed Try, and then makes them final.
func (c *stepCall) endCalls(ctx context.Context, calls []steplog.Entry) error {
	ctx, cancel := c.stepper.writeContext(ctx)
	defer cancel()
	job, err := c.stepper.execution.workflow()
	if err != nil {
		return err
	}
	var waiting error
	for _, entry := range calls {
		entry.Revive = false // the failure stands, whatever its children would do now
		if _, err := c.awaitChildren(ctx, job, entry); history.IsSnooze(err) {
			waiting = err
		} else if err != nil {
			return err
		}
	}
	if waiting != nil {
		return waiting
	}
	return c.store(ctx, c.stepper.Ending(calls))
}
