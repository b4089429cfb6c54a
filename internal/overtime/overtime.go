// Package overtime is between the runtime and packages that bound handlers by themselves, such as inbox. A handler that goes on although its
// time is over hangs, which the runtime has to know when it drains.
package overtime

import (
	"context"
	"time"
)

// Handler is what a handler's context of the runtime has as the value of Key.
type Handler interface {
	// Takes says that the handler has so long from now on; 0: it has returned.
	Takes(time.Duration)
	// Deadline returns the deadline of Options.Timeout.
	Deadline() (time.Time, bool)
	// Retime replaces that deadline. If the context is in use already, Retime only informs the drain,
	// and returns a context that ends for every other reason. Otherwise it returns nil.
	Retime(time.Duration) (untimed context.Context)
}

type key struct{}

// Key is that of a Handler.
var Key any = key{}

// Begins says that the handler of ctx begins now and has so long, and returns what says that it has returned. It ends no context.
func Begins(ctx context.Context, timeout time.Duration) (returned func()) {
	h, ok := ctx.Value(Key).(Handler)
	if !ok {
		return func() {}
	}
	h.Takes(timeout)
	return func() { h.Takes(0) }
}

// Replace returns a context that ends with cause after timeout, instead of after Options.Timeout.
// Outside a handler of the runtime, or below another deadline, it is [context.WithTimeoutCause].
func Replace(ctx context.Context, timeout time.Duration, cause error) (context.Context, context.CancelFunc) {
	h, ok := ctx.Value(Key).(Handler)
	if !ok {
		return context.WithTimeoutCause(ctx, timeout, cause)
	}
	ours, timed := h.Deadline()
	if at, _ := ctx.Deadline(); !at.Equal(ours) {
		return context.WithTimeoutCause(ctx, timeout, cause)
	}
	untimed := h.Retime(timeout)
	if _, inherited := ctx.Deadline(); untimed == nil && inherited {
		return ctx, func() {}
	}
	if untimed == nil || !timed || timeout <= time.Until(ours) {
		return context.WithTimeoutCause(ctx, timeout, cause)
	}
	detached, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(untimed, func() { cancel(context.Cause(untimed)) })
	ctx, release := context.WithTimeoutCause(detached, timeout, cause)
	return ctx, func() {
		stop()
		release()
		cancel(nil)
	}
}
