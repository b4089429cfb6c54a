package connlimit

import "context"

type urgentKey struct{}

// Urgent marks the context of a write that keeps a lease. If the application has exhausted the pool,
// a driver may run it on an additional connection.
func Urgent(ctx context.Context) context.Context { return context.WithValue(ctx, urgentKey{}, true) }

// IsUrgent reports whether ctx was marked by [Urgent].
func IsUrgent(ctx context.Context) bool { return ctx.Value(urgentKey{}) != nil }
