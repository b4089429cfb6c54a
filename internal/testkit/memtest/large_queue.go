package memtest

import (
	"context"
	"sync/atomic"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
)

// LargeQueue is a source that counts its backlog as a queue table does.
type LargeQueue struct {
	settle.Source
	Backlog int
	Reads   atomic.Int64 // successful calls of Depth
	Scans   atomic.Int64 // the calls that counted the whole backlog

	cache countcache.Cache
}

// Depth implements [settle.DepthSource].
func (q *LargeQueue) Depth(ctx context.Context, _ string) (settle.Depth, error) {
	counts, err := q.cache.Count(ctx, "ready", func(limit int) (countcache.Counts, error) {
		if limit == countcache.Limit {
			q.Scans.Add(1)
		}
		return countcache.Counts{"ready": min(q.Backlog, limit)}, nil
	})
	if err != nil {
		return settle.Depth{}, err
	}
	q.Reads.Add(1)
	return settle.Depth{Ready: new(counts.Total())}, nil
}
