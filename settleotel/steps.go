package settleotel

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// This file traces the steps of a workflow.

const (
	stepNameKey      = attribute.Key("settle.step.name")
	stepIterationKey = attribute.Key("settle.step.iteration")
)

// StartStep implements [hook.StepTracer]. The span is named after the job's type, because a step's name may
// contain ids.
func (h *processSpan) StartStep(ctx context.Context, step hook.Step) (context.Context, func(error)) {
	attrs := []attribute.KeyValue{stepNameKey.String(step.Name)}
	if step.Type != "" {
		attrs = append(attrs, typeKey.String(step.Type))
	}
	if step.Iteration > 0 {
		attrs = append(attrs, stepIterationKey.Int(step.Iteration))
	}
	ctx, span := h.tracer.Start(ctx, spanName("step", step.Type), trace.WithAttributes(attrs...))
	return ctx, func(err error) {
		if _, waits := errors.AsType[*settle.SnoozeError](err); waits && !settle.IsPermanent(err) {
			span.SetAttributes(outcomeKey.String(settle.ActionSnooze.String()))
			err = nil
		}
		endSpan(span, err)
	}
}
