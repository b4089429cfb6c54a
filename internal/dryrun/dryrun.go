// Package dryrun marks a call of publish middleware that publishes nothing, so that telemetry does
// not record it.
package dryrun

import "context"

type key struct{}

// With returns a context for a dry run.
func With(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// Is reports whether ctx belongs to a dry run.
func Is(ctx context.Context) bool { return ctx.Value(key{}) != nil }
