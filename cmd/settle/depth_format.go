package main

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/triage"
)

// depthFormat prints the counts of one queue. The zero value prints them as exact, as for a broker.
type depthFormat struct {
	capped   bool // the counts stop at countcache.Limit
	estimate int  // of a backlog that has reached that limit, or 0
}

// tableFormat returns the format for the depth d of a queue table.
func (s *shell) tableFormat(ctx context.Context, source settle.DepthSource, d settle.Depth) depthFormat {
	return s.formatWith(ctx, func(ctx context.Context) (int, error) { return triage.EstimateFromDepth(ctx, source, d) })
}

// formatWith returns the format for a queue table. If the estimate fails, the command still succeeds
// with the capped count.
func (s *shell) formatWith(ctx context.Context, estimate func(context.Context) (int, error)) depthFormat {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	n, err := estimate(ctx)
	if err != nil {
		s.note("warning: cannot count the backlog beyond %d: %s", countcache.Limit, hideUser(err.Error()))
	}
	return depthFormat{capped: true, estimate: n}
}

// count formats a count, with a + if counting has stopped there.
func (f depthFormat) count(n *int) any {
	if f.capped && n != nil && *n == countcache.Limit {
		return fmt.Sprintf("%d+", *n)
	}
	return numberOrDash(n)
}

// backlog is like count, but prefers the estimate, which starts with a ~.
func (f depthFormat) backlog(n *int) any {
	if n != nil && f.estimate > 0 {
		return fmt.Sprintf("~%d", f.estimate)
	}
	return f.count(n)
}

// addEstimate adds the estimate, if there is one, to a value for -json.
func (f depthFormat) addEstimate(value map[string]any) {
	if f.estimate > 0 {
		value["backlog_estimate"] = f.estimate
	}
}
