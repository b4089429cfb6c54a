package admin

import (
	"context"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the details of the jobs on a page.

// collectJobs is like [jobSearch.collect], but returns the jobs. It omits those that have left the state
// before their details were read.
//
// Running jobs may finish while the scan continues through a backlog, so it reads their details as soon
// as it finds them.
func (s *jobSearch) collectJobs(ctx context.Context, ids []any, n int, read extent) ([]sqlq.Job, error) {
	loaded := make(map[string]sqlq.Job)
	load := func(ctx context.Context, ids []any) error {
		ids = slices.DeleteFunc(slices.Clone(ids), func(id any) bool { return loaded[schema.IDText(id)].ID != "" })
		jobs, err := s.byIDs(ctx, ids, read)
		for _, job := range jobs {
			loaded[job.ID] = job
		}
		return err
	}
	if s.filter.State == sqlq.JobRunning {
		if err := load(ctx, ids); err != nil {
			return nil, err
		}
		s.afterRead = func(ctx context.Context, rows []*candidate) error {
			var found []any
			for _, c := range rows {
				if len(found) == n {
					break
				}
				if row := *c; s.match(&row) { // match may discard columns that a later call needs
					found = append(found, c.ID)
				}
			}
			return load(ctx, found)
		}
	}
	ids, err := s.collect(ctx, ids, n)
	if err == nil {
		err = load(ctx, ids)
	}
	if err != nil {
		return nil, err
	}
	var jobs []sqlq.Job
	for _, id := range ids {
		if job := loaded[schema.IDText(id)]; s.filter.State.Includes(job.Status) {
			jobs = append(jobs, job)
			delete(loaded, job.ID) // the scan finds a job again if its due time changes
		}
	}
	return jobs, nil
}
