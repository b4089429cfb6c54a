package triage

import (
	"context"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq/control"
)

// Depths returns the depth and the error of each queue. It asks concurrently and as a caller that polls, so the
// queues of a table share their statements. Large counts that the process has taken recently may be reused.
func Depths(ctx context.Context, queues []control.Watched) ([]settle.Depth, []error) {
	ctx, _ = countcache.Allow(ctx)
	depths := make([]settle.Depth, len(queues))
	errs := make([]error, len(queues))
	var reading sync.WaitGroup
	for i, q := range queues {
		reading.Go(func() { depths[i], errs[i] = q.Source.Depth(ctx, q.DeadLetter) })
	}
	reading.Wait()
	return depths, errs
}
