// Package dryrun marks a call of publish middleware that publishes nothing, so that telemetry does
// not record it, and so that no publisher stores its messages.
package dryrun

import (
	"context"
	"sync"
)

// Run holds the messages of a dry run, in every form that middleware has given them. It marks no
// message, because a signature would cover the mark. It is safe for concurrent use.
type Run struct {
	types, bodies sync.Map // sets of strings
}

// Add records one form of a message.
func (r *Run) Add(messageType string, body []byte) {
	r.types.Store(messageType, true)
	r.bodies.Store(string(body), true)
}

// Has reports whether a message is a copy of one that was added: it has the same type, or else no
// type and the same body.
func (r *Run) Has(messageType string, body []byte) bool {
	if messageType == "" {
		_, found := r.bodies.Load(string(body))
		return found
	}
	_, found := r.types.Load(messageType)
	return found
}

type key struct{}

// With returns a context for a dry run.
func With(ctx context.Context, r *Run) context.Context { return context.WithValue(ctx, key{}, r) }

// From returns the dry run that ctx belongs to, or nil.
func From(ctx context.Context) *Run {
	r, _ := ctx.Value(key{}).(*Run)
	return r
}

// Is reports whether ctx belongs to a dry run.
func Is(ctx context.Context) bool { return From(ctx) != nil }
