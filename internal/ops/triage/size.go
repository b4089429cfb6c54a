package triage

import (
	"cmp"
	"context"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq"
)

// This file estimates a backlog that Depth or CountJobs has stopped counting. An estimate is the number
// of entries in the claim index, less the running jobs of that earlier reading.

// EstimateFromDepth returns the size of the backlog of a queue table whose depth d has reached the limit.
// It returns 0 for any other source or depth, and while a cached count is pending.
func EstimateFromDepth(ctx context.Context, source any, d settle.Depth) (int, error) {
	if count(cmp.Or(d.Ready, d.Unsettled)) != countcache.Limit {
		return 0, nil
	}
	return estimate(ctx, source, d.Ready == nil, countcache.Limit, count(d.InWork))
}

// EstimateFromCounts is like [EstimateFromDepth] for the ready jobs in a result of CountJobs.
func EstimateFromCounts(ctx context.Context, source any, counts []sqlq.JobCount) (int, error) {
	ready := countOf(counts, sqlq.JobReady)
	if !ready.AtLeast {
		return 0, nil
	}
	return estimate(ctx, source, false, ready.N, countOf(counts, sqlq.JobRunning).N)
}

func countOf(counts []sqlq.JobCount, state sqlq.JobState) sqlq.JobCount {
	if i := slices.IndexFunc(counts, func(c sqlq.JobCount) bool { return c.State == state }); i >= 0 {
		return counts[i]
	}
	return sqlq.JobCount{}
}

// estimate counts the backlog of a source. The result is 0, or else not less than the counted jobs.
func estimate(ctx context.Context, source any, withDelayed bool, counted, running int) (int, error) {
	table, ok := source.(action.Source)
	if !ok {
		return 0, nil
	}
	counter, ok := table.TableJobs().(action.BacklogCounter)
	if !ok {
		return 0, nil
	}
	n, complete, err := counter.CountBacklog(ctx, withDelayed)
	if err != nil || !complete {
		return 0, err
	}
	return max(n-running, counted), nil
}
