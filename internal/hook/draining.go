package hook

import (
	"context"
	"sync/atomic"
)

// This file lets package job see that the runtime is draining, long before a handler's context ends.

type drainingKey struct{}

// BelongsToCall implements [CallKey].
func (drainingKey) BelongsToCall() {}

// WithDraining returns the parent of a subscription's handler contexts. The runtime sets flag when it begins to drain.
func WithDraining(ctx context.Context, flag *atomic.Bool) context.Context {
	return context.WithValue(ctx, drainingKey{}, flag)
}

// IsDraining reports whether ctx belongs to a handler whose subscription is shutting down.
func IsDraining(ctx context.Context) bool {
	flag, ok := ctx.Value(drainingKey{}).(*atomic.Bool)
	return ok && flag.Load()
}
