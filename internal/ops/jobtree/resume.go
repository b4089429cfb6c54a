package jobtree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file resumes jobs, and finds the batches that do not notice when a member runs again.

// CanResume reports whether a job is in a state that [Resume] accepts.
func CanResume(job *sqlq.Job) bool {
	return job.Final == sqlq.FinalCancelled || job.Final == sqlq.FinalDead && job.Status == sqlq.JobDead
}

// ResumeEffects returns sentences about what a resume or a redrive of a job does to its children. They name no step.
func (r Reader) ResumeEffects(ctx context.Context, job *sqlq.Job) (texts []string) {
	log, _ := steplog.Parse(job.Steps) // the job's record reports unreadable steps
	if !log.HasChildren {
		return nil
	}
	const general = "Failed child jobs run again, except those that have used their only attempt, or whose failure the job has handled."
	if r.Batches == nil {
		return []string{general}
	}
	calls, countErr := r.countCalls(ctx, r.Steps(ctx, job).Entries)
	sure, unsure, err := batch.ChildrenOf(r.Batches).Revivals(ctx, openBatches(log.Entries))
	if err = cmp.Or(countErr, err); err != nil {
		return []string{general, fmt.Sprintf("They could not be counted: %v", err)}
	}
	var handled, unsuccessful int
	for _, call := range calls {
		if n := call.counts.Failures() + call.counts.Unknown; call.isFinal {
			handled += n
		} else {
			unsuccessful += n
		}
	}
	add := func(n int, rest string) {
		if n == 1 {
			texts = append(texts, "1 child job "+rest)
		} else if n > 1 {
			texts = append(texts, fmt.Sprintf("%d child jobs %s", n, rest))
		}
	}
	add(sure, "will run again.")
	add(unsure, "will run again only if the worker allows more than one attempt.")
	add(unsuccessful-sure-unsure, "will not run again, so the job gets that error again. A child cannot run again once it has used its only attempt, "+
		"has expired, or was dropped or deleted.")
	add(handled, "will not run again, because the job has already continued after the failure.")
	return texts
}

// Resume returns a dead or cancelled job to its queue.
func Resume(ctx context.Context, queue sqlq.Browser, id string) error {
	q, ok := queue.(interface {
		Resume(ctx context.Context, id string) error
	})
	if !ok {
		return fmt.Errorf("%s cannot resume jobs: %w", queue.Name(), errors.ErrUnsupported)
	}
	return q.Resume(ctx, id)
}

// Finished is a batch that has finished, so it does not notice that a member runs again.
type Finished struct {
	Batch  string `json:"batch"`
	Parent string `json:"parent_job,omitempty"` // set if the batch holds child jobs
}

// Text explains the consequence to an operator.
func (f Finished) Text() string {
	text := fmt.Sprintf("Batch %s has finished, and will not notice that a member runs again.", f.Batch)
	if f.Parent != "" {
		return fmt.Sprintf("%s To continue the workflow, resume the parent job %s instead; its confirmation says which children run again.", text, f.Parent)
	}
	return text + " Its counts stay as they are, and it enqueues no further completion job."
}

// Finished returns those of the given batches that have finished, each once.
func (r Reader) Finished(ctx context.Context, ids []string) (all []Finished, err error) {
	if r.Batches == nil {
		return nil, nil
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		b := r.Batches.Batch(id)
		st, err := b.Status(ctx)
		switch {
		case errors.Is(err, batch.ErrNotFound): // only a finished batch is purged
			all = append(all, Finished{Batch: id})
		case err != nil:
			return all, err
		case !st.Finished.IsZero():
			parent, err := b.ParentJob(ctx)
			if all = append(all, Finished{id, parent}); err != nil {
				return all, err
			}
		}
	}
	return all, nil
}
