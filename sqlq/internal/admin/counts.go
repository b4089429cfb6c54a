package admin

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file connects the counts of Depth, CountJobs and CountBacklog to package countcache.

// maxDepth is the most rows that are counted.
const maxDepth = countcache.Limit

// The classes of rows in a count with a condition.
const (
	matchingRows = "matching"
	otherRows    = "other"
)

// countKey identifies a count by its query and the values of :group and :level.
func countKey(query, group string, level any) string {
	return fmt.Sprintf("%q %q %v", query, group, level)
}

// countQuery counts up to limit rows. It must use no other context, because it may outlast its caller.
type countQuery = func(ctx context.Context, limit int) (countcache.Counts, error)

// countRows runs a query that counts up to maxDepth rows. If ctx allows that, it reuses an earlier
// result, or returns an incomplete one at a deadline.
func (q *Queue) countRows(ctx context.Context, key string, query countQuery) (counts countcache.Counts, complete bool, err error) {
	if q.db.SessionsVary { // each caller may see different rows
		counts, err = query(ctx, maxDepth)
		return counts, true, err
	}
	shared, err := q.db.Shared(ctx)
	if err != nil {
		return nil, false, err
	}
	return database.CachedCounts(shared).CountUntil(ctx, key, query)
}

// countAllRows is like countRows for a query without a limit. A caller that polls gets no result if
// the count cannot be cached.
func (q *Queue) countAllRows(ctx context.Context, key string, query func(context.Context) (int, error)) (n int, complete bool, err error) {
	if q.db.SessionsVary && countcache.UsageOf(ctx) != nil {
		return 0, false, nil
	}
	shared, err := q.db.Shared(ctx)
	if err != nil {
		return 0, false, err
	}
	return database.CachedCounts(shared).Uncapped(ctx, key, query)
}
