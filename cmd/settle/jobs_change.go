package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// noSuchJob is [sqlq.ErrNotFound] in the command's terms.
type noSuchJob struct{}

func (noSuchJob) Error() string { return "no such job in this queue" }

func (noSuchJob) Unwrap() error { return sqlq.ErrNotFound }

func (s *shell) jobsRun(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	return s.changeJobs(ctx, sel, change{action.Change{Kind: action.RunNow}, "run %s now", "made due now", jobs})
}

func (s *shell) jobsCancel(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	return s.changeJobs(ctx, sel, change{action.Change{Kind: action.Cancel}, "permanently cancel %s", "cancelled", jobs})
}

func (s *shell) jobsPriority(ctx context.Context, cmd *cli.Command) error {
	if !cmd.IsSet("to") {
		return usageErrorf("missing -to N, the new priority; usage: %s", s.args.usage)
	}
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	c := action.Change{Kind: action.SetPriority, Priority: cmd.Int("to")}
	done := fmt.Sprintf("to priority %d", c.Priority)
	return s.changeJobs(ctx, sel, change{c, "set %s " + done, "set " + done, jobs})
}

// changeJobs changes the selected jobs of the queue in the arguments, or of the queues of -queue.
func (s *shell) changeJobs(ctx context.Context, sel selection, c change) error {
	var name string
	if !s.coversSeveral() {
		args, err := s.queueArguments(ctx, "QUEUE", "ID...")
		if err != nil {
			return err
		}
		name = args[0]
		sel.IDs = slices.Sorted(slices.Values(args[1:]))
	}
	if err := cmp.Or(sel.checkEmpty(), sel.checkBreadth(), s.checkStates(sel.States, c.Kind)); err != nil {
		return err
	}
	namesDead := sel.DeadLetter != ""
	q, err := s.openForChange(ctx, &sel, name)
	if err != nil {
		return err
	}
	defer q.close()
	if c.Kind == action.Erase && !namesDead {
		if sel.OtherDead, err = q.otherDeadLetters(ctx); err != nil {
			return err
		}
	}
	if sel.outbox != "" {
		q.outbox(sel.outbox) // the database handle now knows it
	}
	if err := q.checkChange(ctx, c.Change); err != nil {
		return err
	}
	r, err := s.carryOut(ctx, sel, c, fmt.Sprintf("queue %q", name), 0)
	if err != nil && r.Total == 0 {
		return err
	}
	return cmp.Or(err, s.reportJobs(c, r, len(sel.IDs) > 0))
}

// openForChange adds the queue with a name to a selection, or else the queues of -queue. The caller closes
// the result.
func (s *shell) openForChange(ctx context.Context, sel *selection, name string) (*jobQueue, error) {
	if name != "" {
		q, err := s.openJobs(ctx, name, sel.DeadLetter)
		if err == nil {
			sel.Queue = q.Browser
			sel.Groups = q.groups
			sel.DeadLetter = q.deadLetter
		}
		return q, err
	}
	in, b, err := s.openTable(ctx)
	if err != nil {
		return nil, err
	}
	s.warnIfUnread(in)
	sel.Table = in.tableOf(b)
	return &jobQueue{Browser: b, sqlBackend: in.sqlBackend}, nil
}

// checkBreadth rejects a selection that could include more jobs than intended.
func (sel selection) checkBreadth() error {
	filters := sel.searches() || sel.CauseID != ""
	hasIDs := len(sel.IDs) > 0
	if hasIDs && (filters || sel.all) || filters && sel.all || !hasIDs && !filters && !sel.all && len(sel.States) == 0 {
		return usageErrorf("select jobs either by ID, or with -state, %s or -cause-id, or with -all; for several queues, use -queue", searchList)
	}
	return nil
}

// checkStates rejects a state that a change does not apply to.
func (s *shell) checkStates(states []sqlq.JobState, k action.Kind) error {
	for _, state := range states {
		switch {
		case slices.ContainsFunc(k.States(), state.Includes):
		case k == action.RunNow && state == sqlq.JobReady && len(states) > 1: // a selected job may become due
		case state == sqlq.JobDead:
			return usageErrorf("dead jobs are changed with settle dead redrive, edit and delete")
		default:
			return usageErrorf("settle jobs %s applies to jobs in the states %v, not to %s jobs", s.verb, k.States(), state)
		}
	}
	return nil
}

// checkChange rejects a change that the queue's table cannot apply.
func (q *jobQueue) checkChange(ctx context.Context, c action.Change) error {
	if q.roleErr != nil {
		return errUnknownRole
	}
	if c.Kind == action.SetPriority && q.Table().Priority == "" {
		return usageErrorf("table %q has no priority column; set Table.Priority in the service and migrate, or name the column with -column Priority=NAME", q.table.Name)
	}
	_, err := q.ChangeJobs(ctx, nil, sqlq.JobChange{Action: c.Kind.JobAction(), Priority: c.Priority})
	return err
}

// reportJobs prints the result of a change. named reports that the jobs were given by ID.
func (s *shell) reportJobs(c change, r outcome, named bool) error {
	// A job that a filter selected, and that has moved on since, no longer needs to be made due.
	skipFails := named || c.Kind != action.RunNow
	found := false
	for i, e := range r.Refusals {
		if errors.Is(e.Err, sqlq.ErrNotFound) {
			r.Refusals[i].Err = fmt.Errorf("%w; it may have finished", noSuchJob{})
		} else {
			found = true
		}
	}
	fields := map[string]any{"skipped": r.Skipped}
	if len(r.OpenBatches) > 0 {
		fields["open_batches"] = r.OpenBatches
	}
	if len(r.Parents) > 0 {
		fields["parents"] = r.Parents
	}
	isUnfinished := make(map[string]bool)
	var unfinished []map[string]any
	for _, job := range r.unfinished {
		isUnfinished[job.ID] = true
		unfinished = append(unfinished, map[string]any{"job": job.ID, "state": job.Status})
	}
	if len(unfinished) > 0 {
		fields["unfinished"] = unfinished
	}
	if err := s.printResult(c, r.Result, "job", fields); err != nil {
		return err
	}
	for _, id := range r.OpenBatches {
		s.note("batch %s is still open, and a deleted completion job may have been meant to close it; see settle batches close", id)
	}
	for _, id := range r.Parents {
		s.note("job %s remains, and its steps may hold the arguments, result or error of a deleted child", line(id, wide))
	}
	for _, e := range r.Refusals {
		if !s.json && (!e.Skipped || skipFails && !isUnfinished[e.ID]) {
			s.note("job %s not %s: %v", line(e.ID, wide), c.done, e.Err)
		}
	}
	for _, job := range r.unfinished {
		if !s.json {
			s.note("job %s not %s: it is %s", line(job.ID, wide), c.done, job.Status)
		}
	}
	switch {
	case len(unfinished) > 0:
		return partialError(count(len(unfinished), "matching job is", "matching jobs are") + " still unfinished; repeat the command with -state waiting,running")
	case named && r.Skipped > 0 && !found:
		return fmt.Errorf("%s: %w; settle jobs list prints the IDs", count(r.Skipped, "ID", "IDs"), noSuchJob{})
	case skipFails && r.Skipped > 0:
		return partialError(fmt.Sprintf("%s could not be %s", jobs(r.Skipped+r.Failed), c.done))
	case r.Failed > 0:
		return partialError(fmt.Sprintf("%s could not be %s", jobs(r.Failed), c.done))
	}
	return nil
}

func jobs(n int) string { return count(n, "job", "jobs") }
