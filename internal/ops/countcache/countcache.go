// Package countcache lets callers that poll, such as metrics and the web UI, accept earlier counts of
// large queue tables. The permission travels in the context, so it passes through wrappers, and every
// other caller gets current counts.
//
// A lane is a kind of count that runs one query at a time: counts with a row limit have one lane, and
// those without have another. An entry's turn is the lock that a caller holds while it runs that
// entry's query.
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

	deadline time.Time // zero unless it is from AllowUntil
	outer    *Usage    // also records the cached counts; may be nil

	mu      sync.Mutex // guards the fields below
	oldest  time.Time
	pending bool
}

type usageKey struct{}

// Allow returns a context with which Depth and CountJobs of a queue table may return large counts that
// are up to 2 minutes old. Depth.Age is always current.
func Allow(ctx context.Context) (context.Context, *Usage) {
	u := &Usage{maxAge: maxAge, minRows: headRows, outer: UsageOf(ctx)}
	return context.WithValue(ctx, usageKey{}, u), u
}

// AllowUntil is like [Allow] for a page that must not wait for large counts. A count that has not finished
// at the deadline continues for the next caller. This caller gets an older result, or else a lower bound.
func AllowUntil(ctx context.Context, deadline time.Time) (context.Context, *Usage) {
	ctx, u := Allow(ctx)
	u.deadline = deadline
	return ctx, u
}

// AllowCapped is like [Allow] for callers that compare readings to see whether a backlog moves. It
// accepts only counts that have reached [Limit], which show no movement anyway. They are younger than half
// of stallAfter, so an outdated count cannot last long enough to be reported as a stall.
func AllowCapped(ctx context.Context, stallAfter time.Duration) context.Context {
	return context.WithValue(ctx, usageKey{}, &Usage{maxAge: min(maxAge, stallAfter/2), minRows: Limit})
}

// UsageOf returns the usage of a context from [Allow], [AllowUntil] or [AllowCapped], and otherwise nil.
func UsageOf(ctx context.Context) *Usage {
	u, _ := ctx.Value(usageKey{}).(*Usage)
	return u
}

// accepts reports whether a result is large and recent enough to be reused. r may be nil.
func (u *Usage) accepts(r *result) bool {
	return r != nil && r.rows >= u.minRows && time.Since(r.taken) < u.maxAge/Limit*time.Duration(min(r.rows, Limit))
}

// reuse returns the current head plus the rest of an earlier result.
func (u *Usage) reuse(r *result, head Counts) Counts {
	for ; u != nil; u = u.outer {
		u.add(r.taken)
	}
	return sum(head, r.tail, 1)
}

// Pending reports whether a call has returned a lower bound, because its count missed the deadline.
func (u *Usage) Pending() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.pending
}

func (u *Usage) setPending() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.pending = true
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
