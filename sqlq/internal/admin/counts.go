package admin

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/internal/countcache"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file connects the counts of Depth and CountJobs to package countcache.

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

// countRows runs a query that counts up to maxDepth rows. It reuses an earlier result if ctx allows that.
func (q *Queue) countRows(ctx context.Context, key string, query func(limit int) (countcache.Counts, error)) (countcache.Counts, error) {
	if q.db.SessionsVary { // each caller may see different rows
		return query(maxDepth)
	}
	shared, err := q.db.Shared(ctx)
	if err != nil {
		return nil, err
	}
	return database.CachedCounts(shared).Count(ctx, key, query)
}
