package job

import (
	"context"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/workflow"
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

// linkSender links the run to the sender of the signal that a wait receives.
func (c *stepCall) linkSender(signal *workflow.Signal) {
	if tracer := hook.StepTracerOf(c.stepper.execution); tracer != nil && signal.Trace != "" {
		tracer.LinkSender(signal.Entry(), signal.Trace)
	}
}
