package hook

import "context"

// This file lets telemetry follow the steps of a job.

// Step describes one start of a step's function, or of a loop's iteration.
type Step struct {
	// Type is the name of the job's type. It is empty for a job without one.
	Type string
	// Name is the step's name as the handler gave it, and may contain ids.
	Name string
	// Iteration counts from 1. It is 0 unless the step is a loop.
	Iteration int
}

// StepTracer traces the steps of one run of a job. It is safe for concurrent use.
type StepTracer interface {
	// StartStep returns the context for the step's function. The caller calls end once, with the error of the
	// function or of storing its result.
	StartStep(ctx context.Context, step Step) (_ context.Context, end func(error))
	// LinkSender reports that the run has received a signal or a message of a mailbox. name includes the signal's
	// round, and traceparent is the W3C header of the sender's span.
	LinkSender(name, traceparent string)
}

type stepTracerKey struct{}

// BelongsToCall implements [CallKey].
func (stepTracerKey) BelongsToCall() {}

// WithStepTracer returns the context of a handler whose steps are traced.
func WithStepTracer(ctx context.Context, t StepTracer) context.Context {
	return context.WithValue(ctx, stepTracerKey{}, t)
}

// StepTracerOf returns the tracer of a handler's context, or nil.
func StepTracerOf(ctx context.Context) StepTracer {
	t, _ := ctx.Value(stepTracerKey{}).(StepTracer)
	return t
}
