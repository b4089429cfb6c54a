package gate

import (
	"context"
	"time"
)

// DepthRequest lets Subscription.Depth return the backlog that another process has recorded, so that
// replicas do not repeat each other's counts.
type DepthRequest struct {
	// MaxAge is the age of the oldest reading that the caller accepts.
	MaxAge time.Duration
	// Taken is set to the time of such a reading, by the clock of this process. Counted is set to that of
	// its oldest count, if it has a cached one.
	Taken, Counted time.Time
}

type depthRequestKey struct{}

// WithDepthRequest returns a context for one call of Subscription.Depth.
func WithDepthRequest(ctx context.Context, r *DepthRequest) context.Context {
	return context.WithValue(ctx, depthRequestKey{}, r)
}

// DepthRequestOf returns the request of ctx, or nil.
func DepthRequestOf(ctx context.Context) *DepthRequest {
	r, _ := ctx.Value(depthRequestKey{}).(*DepthRequest)
	return r
}
