package countcache

import (
	"context"
	"time"
)

// This file has the counts that continue after the deadline of [AllowUntil].

const (
	// queryTimeout limits a count that may outlast its caller, including the wait for its lane.
	queryTimeout = 30 * time.Second
	// maxStale is the age up to which an outdated result stands in for a count that is still running.
	maxStale = 2 * maxAge
)

// lane is a kind of count. Each lane runs one query at a time, which leaves the other connections to
// lists and workers.
type lane int

const (
	cappedLane lane = iota
	uncappedLane
	laneCount
)

// CountUntil is like [Cache.Count], but respects the deadline of [AllowUntil]. If complete is false,
// counts has only the first rows. query may still run after CountUntil has returned.
func (c *Cache) CountUntil(ctx context.Context, key string, query func(ctx context.Context, limit int) (Counts, error)) (counts Counts, complete bool, err error) {
	if usage := UsageOf(ctx); usage == nil || usage.deadline.IsZero() {
		counts, err = c.Count(ctx, key, func(limit int) (Counts, error) { return query(ctx, limit) })
		return counts, true, err
	}
	head, err := query(ctx, headRows)
	if err != nil {
		return nil, false, err
	}
	if head.Total() < headRows {
		c.remove(key)
		return head, true, nil
	}
	return c.await(ctx, key, cappedLane, head, func(ctx context.Context) (Counts, error) { return query(ctx, Limit) })
}

// Uncapped is like [Cache.CountUntil] for a query without a limit. If complete is false, n is 0.
func (c *Cache) Uncapped(ctx context.Context, key string, query func(context.Context) (int, error)) (n int, complete bool, err error) {
	if usage := UsageOf(ctx); usage == nil || usage.deadline.IsZero() {
		n, err = query(ctx)
		return n, true, err
	}
	counts, complete, err := c.await(ctx, key, uncappedLane, nil, func(ctx context.Context) (Counts, error) {
		n, err := query(ctx)
		return Counts{"": n}, err
	})
	return counts.Total(), complete, err
}

// await starts a query unless its cached result is acceptable, and waits for it until the deadline.
func (c *Cache) await(ctx context.Context, key string, l lane, head Counts, query func(context.Context) (Counts, error)) (Counts, bool, error) {
	usage := UsageOf(ctx)
	e := c.entry(key)
	if last := e.last.Load(); usage.accepts(last) {
		return usage.reuse(last, head), true, nil
	}
	var counts Counts
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
		defer cancel()
		slot := c.slot(l)
		select { // before the entry's turn, which callers without a deadline need too
		case slot <- struct{}{}:
			defer func() { <-slot }()
			counts, err = e.count(ctx, usage, head, func() (Counts, error) { return query(ctx) })
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}()
	select {
	case <-done:
		return counts, true, err
	case <-ctx.Done():
		return nil, false, context.Cause(ctx)
	case <-time.After(time.Until(usage.deadline)):
	}
	switch last := e.last.Load(); {
	case last == nil || time.Since(last.taken) > maxStale:
		usage.setPending()
		return head, false, nil
	case last.err != nil: // a query that always fails after the deadline would otherwise fail unseen
		return nil, false, last.err
	default:
		return usage.reuse(last, head), true, nil
	}
}

// slot returns the channel that is held during a query of the lane.
func (c *Cache) slot(l lane) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.slots[l] == nil {
		c.slots[l] = make(chan struct{}, 1)
	}
	return c.slots[l]
}
