package job

import (
	"cmp"
	"context"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/workflow/history"
)

// This file reports steps and received signals to the tracer of package settleotel.

// runTraced calls run in a span, if the job is traced. The span covers the step's function and the commit of its
// result, because a transaction can still fail after the function has succeeded.
func (c *stepCall) runTraced(ctx context.Context, run stepRunner, work stepWork) (steplog.Entry, error) {
	x := c.stepper.execution
	tracer := hook.StepTracerOf(x)
	if tracer == nil {
		return run(ctx, c, work)
	}
	step := hook.Step{Type: x.policy.name, Name: c.Name}
	if c.Kind == steplog.Loop {
		step.Iteration = c.Entry.Iterations + 1
	}
	ctx, end := tracer.StartStep(ctx, step)
	failure := errFunctionExited
	defer func() { end(failure) }() // also after a panic
	entry, err := run(ctx, c, work)
	switch {
	case err != nil:
		failure = stepError(c.Name, err)
	case entry.Failure != nil: // the final failure of a Try
		failure = stepError(c.Name, entry.Failure)
	default:
		failure = nil
	}
	return entry, err
}

// linkSender links the run to the sender of the value that a wait has received. It returns the wait as it must be
// stored: without the sender's trace, so that no replay links to it again.
func (c *stepCall) linkSender(wait steplog.Entry) steplog.Entry {
	if tracer := hook.StepTracerOf(c.stepper.execution); tracer != nil && wait.Trace != "" {
		tracer.LinkSender(cmp.Or(wait.From, wait.Name), wait.Trace)
	}
	wait.Trace = ""
	return wait
}

// linkDelivered calls linkSender for a wait that the delivery of its signal has ended between two runs.
func (c *stepCall) linkDelivered(ctx context.Context) error {
	if c.Entry.Trace == "" || hook.StepTracerOf(c.stepper.execution) == nil {
		return nil
	}
	c.Amend(c.linkSender(c.Entry))
	return c.store(ctx, history.Change{})
}
