package hook

import (
	"context"
	"sync"
)

// This file marks a call of publish middleware that publishes nothing, so that telemetry does
// not record it, and so that no publisher stores its messages.

// DryRun holds the messages of a dry run, in every form that middleware has given them. It marks no
// message, because a signature would cover the mark. It is safe for concurrent use.
type DryRun struct {
	types, bodies sync.Map // sets of strings
}

// Add records one form of a message.
func (r *DryRun) Add(messageType string, body []byte) {
	r.types.Store(messageType, true)
	r.bodies.Store(string(body), true)
}

// Has reports whether a message is a copy of one that was added: it has the same type, or else no
// type and the same body.
func (r *DryRun) Has(messageType string, body []byte) bool {
	if messageType == "" {
		_, found := r.bodies.Load(string(body))
		return found
	}
	_, found := r.types.Load(messageType)
	return found
}

type dryRunKey struct{}

// WithDryRun returns a context for a dry run.
func WithDryRun(ctx context.Context, r *DryRun) context.Context {
	return context.WithValue(ctx, dryRunKey{}, r)
}

// DryRunFrom returns the dry run that ctx belongs to, or nil.
func DryRunFrom(ctx context.Context) *DryRun {
	r, _ := ctx.Value(dryRunKey{}).(*DryRun)
	return r
}

// IsDryRun reports whether ctx belongs to a dry run.
func IsDryRun(ctx context.Context) bool { return DryRunFrom(ctx) != nil }
