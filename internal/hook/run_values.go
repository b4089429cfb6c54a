package hook

import (
	"context"
	"time"
)

// This file passes the values of the context of Run to work that outlives that context. The hooks
// of a connection pool may select a tenant from them.

// RunValues is a context that never ends. The zero value has no values.
type RunValues struct{ from context.Context }

// RunValuesOf returns the values of ctx, except those that describe the caller's own operation: a [CallKey],
// and an OpenTelemetry span, which would put all messages and polls into one endless trace.
func RunValuesOf(ctx context.Context) RunValues { return RunValues{context.WithoutCancel(ctx)} }

// CallKey is a context key whose value belongs to one call of a handler. If that handler starts another
// runtime, its handlers must not see the value.
type CallKey interface{ BelongsToCall() }

// span matches trace.Span, whose module this one does not require.
type span interface {
	IsRecording() bool
	SetName(string)
}

// Deadline implements context.Context.
func (RunValues) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done implements context.Context.
func (RunValues) Done() <-chan struct{} { return nil }

// Err implements context.Context.
func (RunValues) Err() error { return nil }

// Value implements context.Context.
func (v RunValues) Value(key any) any {
	if _, ofCall := key.(CallKey); ofCall || v.from == nil {
		return nil
	}
	value := v.from.Value(key)
	if _, isSpan := value.(span); isSpan {
		return nil
	}
	return value
}

// AddTo returns ctx with those values of v that it lacks.
func (v RunValues) AddTo(ctx context.Context) context.Context { return merged{ctx, v} }

type merged struct {
	context.Context
	fallback RunValues
}

func (m merged) Value(key any) any {
	if value := m.Context.Value(key); value != nil {
		return value
	}
	return m.fallback.Value(key)
}

// Replace returns a context that ends with ctx, but has the values of v. It keeps only the span of
// ctx, so that a call stays in its caller's trace.
func (v RunValues) Replace(ctx context.Context) context.Context { return replaced{ctx, v} }

type replaced struct {
	context.Context
	values RunValues
}

func (r replaced) Value(key any) any {
	if own, isSpan := r.Context.Value(key).(span); isSpan {
		return own
	}
	return r.values.Value(key)
}
