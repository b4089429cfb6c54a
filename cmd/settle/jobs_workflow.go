package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/sqlq"
)

// This file sends a signal to a job, and resumes jobs.

// jobsSignal is `settle jobs signal`.
func (s *shell) jobsSignal(ctx context.Context, cmd *cli.Command) error {
	args, err := s.queueArguments(ctx, "QUEUE", "ID", "SIGNAL")
	switch {
	case err != nil:
		return err
	case len(args) < 3:
		return usageErrorf("missing ID or SIGNAL; usage: %s (settle jobs show prints what a job waits for)", s.args.usage)
	case !cmd.IsSet("value"):
		return usageErrorf(`missing -value JSON, such as -value '{"OK":true}'`)
	case cmd.IsSet("round") && cmd.String("round") == "": // an unset shell variable must not select another signal
		return usageErrorf("-round is empty; give it a value or remove it")
	}
	signal := jobtree.Signal{Name: args[2], Round: cmd.String("round"), Mailbox: cmd.Bool("mailbox"), Value: cmd.String("value")}
	if err := signal.Check(); err != nil {
		return usageErrorf("%w", err)
	}
	q, err := s.openJobs(ctx, args[0], cmd.String("dead"))
	if err != nil {
		return err
	}
	defer q.close()
	job, err := q.Job(ctx, args[1], q.deadLetter)
	if err != nil {
		return err
	}
	r := jobtree.Reader{Jobs: q.Browser}
	doubt, err := r.Prepare(ctx, &job, &signal)
	if doubt != "" {
		s.note("warning: %s", doubt)
	}
	if err == nil {
		err = s.sendSignal(ctx, r, &job, signal)
	}
	isRepeated := errors.Is(err, jobtree.ErrRepeated)
	switch {
	case settle.IsPermanent(err) && !errors.Is(err, errors.ErrUnsupported):
		return partialError(fmt.Sprintf("%v was not sent to job %s: %s", signal, job.ID, line(err.Error(), 4*wide)))
	case err != nil && !isRepeated:
		return err
	case s.json:
		fields := map[string]any{"job": job.ID, "signal": signal.Name, "sent": !isRepeated && !s.dryRun, "repeated": isRepeated}
		if signal.Round != "" {
			fields["round"] = signal.Round
		}
		if signal.Mailbox {
			fields["mailbox"] = true
		}
		if s.dryRun {
			fields["dry_run"] = true
		}
		return s.printJSON(fields)
	case isRepeated:
		_, err = fmt.Fprintf(s.out, "nothing was sent: %v\n", err)
	case s.dryRun:
		_, err = fmt.Fprintf(s.out, "dry run: %v would be sent to job %s\n", signal, job.ID)
	default:
		_, err = fmt.Fprintf(s.out, "%v sent to job %s\n", signal, job.ID)
	}
	return err
}

// sendSignal asks for confirmation, and sends a signal unless this is a dry run.
func (s *shell) sendSignal(ctx context.Context, r jobtree.Reader, job *sqlq.Job, signal jobtree.Signal) error {
	if s.dryRun {
		return nil
	}
	if err := s.confirm(fmt.Sprintf("job %s: send %v with the value %s?", job.ID, signal, line(signal.Value, wide))); err != nil {
		return err
	}
	return r.Send(ctx, job, signal)
}

// jobsResume is `settle jobs resume`.
func (s *shell) jobsResume(ctx context.Context, cmd *cli.Command) error {
	args, err := s.queueArguments(ctx, "QUEUE", "ID...")
	switch {
	case err != nil:
		return err
	case len(args) < 2:
		return usageErrorf("missing ID; usage: %s (to end the pause of a queue, use settle resume)", s.args.usage)
	}
	q, err := s.openJobs(ctx, args[0], cmd.String("dead"))
	if err != nil {
		return err
	}
	defer q.close()
	var r outcome
	// skip counts a job that is gone or in another state, and returns any other error.
	skip := func(id string, err error) error {
		if !errors.Is(err, sqlq.ErrNotFound) && !errors.Is(err, sqlq.ErrNotResumable) {
			return err
		}
		r.Skipped++
		r.Refusals = append(r.Refusals, action.Refusal{ID: id, Err: err, Skipped: true})
		return nil
	}
	tree, err := q.treeReader(ctx)
	if err != nil {
		return err
	}
	var ids, batches []string
	for _, id := range slices.Compact(slices.Sorted(slices.Values(args[1:]))) {
		job, err := q.Job(ctx, id, q.deadLetter)
		switch {
		case err != nil:
		case jobtree.CanResume(&job):
			ids = append(ids, id)
			for _, text := range tree.ResumeEffects(ctx, &job) {
				s.note("job %s: %s", job.ID, text)
			}
			if job.Batch != "" {
				batches = append(batches, job.Batch)
			}
		case job.Status == sqlq.JobDead:
			err = fmt.Errorf("%w: its final state is not recorded; use settle dead redrive", sqlq.ErrNotResumable)
		default:
			err = fmt.Errorf("%w: its state is %s", sqlq.ErrNotResumable, stateText(&job))
		}
		if err := skip(id, err); err != nil {
			return err
		}
	}
	s.noteFinishedBatches(ctx, q.sqlBackend, batches)
	c := change{question: "resume %s", done: "resumed", objects: jobs}
	if s.asks(c) && len(ids) > 0 {
		if err := s.confirm(fmt.Sprintf("queue %q: "+c.question+"?", args[0], jobs(len(ids)))); err != nil {
			return err
		}
	}
	for _, id := range ids {
		if !s.dryRun {
			err = jobtree.Resume(ctx, q.Browser, id)
		}
		if err == nil {
			r.Done++
		} else if err := skip(id, err); err != nil {
			return errors.Join(err, s.printResult(c, r.Result, "job", map[string]any{"skipped": r.Skipped}))
		}
	}
	return s.reportJobs(c, r, true)
}
