package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
)

// This file prints one job with its details.

// printListed prints a listed job as JSON, with its whole body.
func (s *shell) printListed(ctx context.Context, q *jobQueue, job *sqlq.Job, queue string) error {
	if len(job.Message.Body) < job.Size {
		whole, err := q.Job(ctx, job.ID, q.deadLetter)
		if errors.Is(err, sqlq.ErrNotFound) {
			return nil // it finished since it was listed
		} else if err != nil {
			return err
		}
		job = &whole
	}
	return s.printJSON(jobJSON(q, job, jobtree.Reader{Jobs: q.Browser}.Steps(ctx, job), queue))
}

// jobJSON returns the JSON form of a job. queue is empty unless the output has several queues.
func jobJSON(q *jobQueue, job *sqlq.Job, steps jobtree.Steps, queue string) *letter {
	out := letterOf(&deadletter.Letter{Message: job.Message, Cause: job.Cause, Attempts: job.Attempts, Snoozes: job.Snoozes})
	out.Job = job.ID
	out.From = queue
	out.MaxAttempts = q.maxAttempts(job)
	out.State = job.Status
	out.UniqueKey = job.UniqueKey
	out.jobRecord = recordOf(job, steps)
	out.Enqueued = utc(job.Published)
	out.LeasedUntil = utc(job.LeasedUntil)
	out.Completed = utc(job.Processed)
	out.Expires = utc(job.Expires)
	out.Due = utc(job.Due)
	if job.Status == sqlq.JobDead {
		out.Died = out.Due
		out.Due = nil
	}
	return out
}

// jobsShow is `settle jobs show`.
func (s *shell) jobsShow(ctx context.Context, cmd *cli.Command) error {
	args, err := s.queueArguments(ctx, "QUEUE", "ID")
	switch {
	case err != nil:
		return err
	case len(args) < 2:
		return usageErrorf("missing ID; usage: %s (settle jobs list prints the IDs)", s.args.usage)
	case cmd.Bool("raw") && s.json:
		return usageErrorf("-raw and -json cannot be combined")
	}
	q, err := s.openJobs(ctx, args[0], cmd.String("dead"))
	if err != nil {
		return err
	}
	defer q.close()
	s.loadShared(ctx, q.sqlBackend)
	job, err := q.Job(ctx, args[1], q.deadLetter)
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return fmt.Errorf("%w; it may be in another queue, or have completed and been deleted; to find a message ID, use settle jobs list -id", err)
	case err != nil:
		return err
	case s.json:
		tree := s.readTree(ctx, q.sqlBackend, &job)
		out := jobJSON(q, &job, tree.Steps, "")
		out.jobTree = tree
		return s.printJSON(out)
	case cmd.Bool("raw"):
		_, err = s.out.Write(job.Message.Body)
		return err
	}
	due := "due"
	if job.Status == sqlq.JobDead {
		due = "failed at"
	}
	cause := ""
	if job.Cause != "" {
		cause = causeID(job.Cause)
	}
	tree := s.readTree(ctx, q.sqlBackend, &job)
	return s.show(&job.Message, recordText(&job, tree.Steps)+s.childrenText(&tree), slices.Concat([][2]string{{"id", job.ID}, {"state", stateText(&job)}}, tree.fields(), [][2]string{
		{"progress", progressText(job.Progress)},
		{"attempts", fmt.Sprint(q.attempts(&job))},
		{"snoozes", nonZero(job.Snoozes)},
		{"last error", job.Cause},
		{"cause id", cause},
		{"enqueued", formatTime(job.Published)},
		{due, formatTime(waiting.DueTime(&job))},
		{"leased until", formatTime(job.LeasedUntil)},
		{"completed", formatTime(job.Processed)},
		{"expires", formatTime(job.Expires)},
		{"unique key", job.UniqueKey},
		{"batch", job.Batch},
	}))
}
