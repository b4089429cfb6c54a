// Package countcache lets callers that poll, such as metrics and the web UI, accept earlier counts of
// large queue tables. The permission travels in the context, so it passes through wrappers, and every
// other caller gets current counts.
package countcache

import (
	"context"
	"sync"
	"time"
)

// Usage records the cached counts that calls have returned. It is safe for concurrent use.
type Usage struct {
	maxAge  time.Duration // of a count of Limit rows
	minRows int           // the smallest count that is reused

	mu     sync.Mutex // guards oldest
	oldest time.Time
}

type usageKey struct{}

// Allow returns a context with which Depth and CountJobs of a queue table may return large counts that
// are up to 2 minutes old. Depth.Age is always current.
func Allow(ctx context.Context) (context.Context, *Usage) {
	u := &Usage{maxAge: maxAge, minRows: headRows}
	return context.WithValue(ctx, usageKey{}, u), u
}

// AllowCapped is like [Allow] for callers that compare readings to see whether a backlog moves. It
// accepts only counts that have reached [Limit], which show no movement anyway. They are younger than half
// of stallAfter, so an outdated count cannot last long enough to be reported as a stall.
func AllowCapped(ctx context.Context, stallAfter time.Duration) context.Context {
	return context.WithValue(ctx, usageKey{}, &Usage{maxAge: min(maxAge, stallAfter/2), minRows: Limit})
}

// UsageOf returns the usage of a context from [Allow] or [AllowCapped], and otherwise nil.
func UsageOf(ctx context.Context) *Usage {
	u, _ := ctx.Value(usageKey{}).(*Usage)
	return u
}

// accepts reports whether a count of the given size and age may be reused.
func (u *Usage) accepts(rows int, age time.Duration) bool {
	return rows >= u.minRows && age < u.maxAge/Limit*time.Duration(rows)
}

// Oldest returns when the oldest cached count was taken, or zero if all counts were current.
func (u *Usage) Oldest() time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.oldest
}

func (u *Usage) add(taken time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.oldest.IsZero() || taken.Before(u.oldest) {
		u.oldest = taken
	}
}
