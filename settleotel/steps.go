package settleotel

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// This file traces the steps and signals of a workflow.

const (
	stepNameKey      = attribute.Key("settle.step.name")
	stepIterationKey = attribute.Key("settle.step.iteration")
	signalKey        = attribute.Key("settle.signal")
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

// LinkSender implements [hook.StepTracer].
func (h *processSpan) LinkSender(name, traceparent string) {
	sender := propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{"traceparent": traceparent})
	if link := trace.LinkFromContext(sender, signalKey.String(name)); link.SpanContext.IsValid() {
		h.span.AddLink(link)
	}
}
