package action

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
)

// This file finds the jobs that a cancel of waiting jobs leaves behind. A job that was running is not
// among the waiting ones, but it may fail and keep retrying.

// Now returns the present [sqlq.JobFilter].AsOf of the table of a selection of jobs. It is empty if the
// table has none.
func (s Selection) Now(ctx context.Context) (string, error) {
	page, err := s.anyQueue().Jobs(ctx, sqlq.JobQuery{State: sqlq.JobReady, Limit: 1, Preview: 1})
	return page.AsOf, err
}

// anyQueue returns a queue in the table of a selection of jobs.
func (s Selection) anyQueue() sqlq.Browser {
	if s.Table != nil {
		return s.Table.Jobs
	}
	return s.Queue
}

// Unfinished returns the waiting and running jobs that match the filters of a plan after it has cancelled
// its jobs with the result r. It ignores the plan's states and IDs. asOf is a value of [Selection.Now], and
// excludes the jobs that were enqueued later. The jobs are sorted by ID, and have only the fields
// ID and Status.
func (p *Plan) Unfinished(ctx context.Context, asOf string, r Result) ([]Job, error) {
	all, err := p.findUnfinished(ctx, asOf, r)
	if err != nil {
		return nil, fmt.Errorf("checking whether matching jobs are still unfinished: %w", err)
	}
	return all, nil
}

func (p *Plan) findUnfinished(ctx context.Context, asOf string, r Result) (all []Job, err error) {
	s := p.selection
	s.IDs = nil
	filter := s.JobFilter
	filter.State = sqlq.JobUnfinished
	filter.AsOf = asOf
	filter.Failed = false // it applies only to waiting jobs, and a CauseID implies it
	found, _, err := s.selectAll(ctx, filter)
	if err != nil {
		return nil, err
	}
	// The search still finds the jobs of a dry run. If the plan has missed some of its jobs, however, the
	// search must decide which, because a result names only the first ones.
	seen := make(map[string]bool)
	if r.Done == p.Count {
		for _, part := range p.parts {
			unseen(seen, part.IDs)
		}
	}
	var ids []string
	for _, part := range found {
		ids = append(ids, unseen(seen, part.IDs)...)
	}
	slices.SortFunc(ids, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) })
	for _, id := range ids {
		all = append(all, Job{ID: id, Status: sqlq.JobUnfinished})
	}
	table, canRead := s.anyQueue().(stateReader)
	if !canRead || len(ids) == 0 {
		return all, nil
	}
	rows, err := table.StatesOf(ctx, ids, "")
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Status = rows[all[i].ID].Status
	}
	return slices.DeleteFunc(all, func(job Job) bool {
		return !sqlq.JobUnfinished.Includes(job.Status) || !matchesCause(s.Cause, rows[job.ID].Cause)
	}), nil
}
