package hook

import (
	"context"
	"time"
)

// This file lets packages with their own handler timeouts, such as job and inbox, report them to the
// runtime. During a drain, the runtime treats a handler that outlasts its timeout as hung, and stops waiting for it.

// TimedHandler is the runtime's record of one running handler. The handler's context returns it for [TimedHandlerKey].
type TimedHandler interface {
	// Takes records that the handler should return within the given time, or with 0 that it has returned.
	// It cancels no context.
	Takes(time.Duration)
	// Deadline returns the deadline of Options.Timeout, if there is one.
	Deadline() (time.Time, bool)
	// Retime replaces Options.Timeout with the given time, and returns nil. That is impossible once Done or
	// Err of the handler's context has been called. Retime then acts like Takes, and returns a context
	// that ends like the handler's, such as at a shutdown or a lost lease, but has no deadline.
	Retime(time.Duration) (untimed context.Context)
}

type timedHandlerKey struct{}

// TimedHandlerKey is the context key of the [TimedHandler].
var TimedHandlerKey any = timedHandlerKey{}

// TimeoutBegins records that the handler of ctx should return within timeout. Call returned when it has. The caller
// enforces the timeout; Begins cancels no context, and does nothing outside a handler of the runtime.
func TimeoutBegins(ctx context.Context, timeout time.Duration) (returned func()) {
	h, ok := ctx.Value(TimedHandlerKey).(TimedHandler)
	if !ok {
		return func() {}
	}
	h.Takes(timeout)
	return func() { h.Takes(0) }
}

// ReplaceTimeout returns a context that ends with cause after timeout, instead of after Options.Timeout.
// timeout may be the longer of the two. Outside a handler of the runtime, or if a middleware has set an
// earlier deadline, Replace is [context.WithTimeoutCause].
func ReplaceTimeout(ctx context.Context, timeout time.Duration, cause error) (context.Context, context.CancelFunc) {
	h, ok := ctx.Value(TimedHandlerKey).(TimedHandler)
	if !ok {
		return context.WithTimeoutCause(ctx, timeout, cause)
	}
	ours, timed := h.Deadline()
	if at, _ := ctx.Deadline(); !at.Equal(ours) { // ctx has another deadline than the runtime's
		return context.WithTimeoutCause(ctx, timeout, cause)
	}
	untimed := h.Retime(timeout)
	if _, inherited := ctx.Deadline(); untimed == nil && inherited { // ctx now has the new deadline
		return ctx, func() {}
	}
	if untimed == nil || !timed || timeout <= time.Until(ours) { // no deadline precedes the new one
		return context.WithTimeoutCause(ctx, timeout, cause)
	}
	// The old deadline would end ctx too early. Keep the values of ctx, and follow untimed instead.
	detached, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(untimed, func() { cancel(context.Cause(untimed)) })
	ctx, release := context.WithTimeoutCause(detached, timeout, cause)
	return ctx, func() {
		stop()
		release()
		cancel(nil)
	}
}
