package driver

import "context"

type walkKey struct{}

// Walking marks the queries under ctx as [Step.Walk] marks a step.
func Walking(ctx context.Context) context.Context { return context.WithValue(ctx, walkKey{}, true) }

// Walks reports whether ctx derives from [Walking].
func Walks(ctx context.Context) bool { return ctx.Value(walkKey{}) != nil }
