package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/sqlq"
)

// jobChange describes the operation of `settle jobs run`, `cancel` or `priority`.
type jobChange struct {
	sqlq.JobChange
	question string          // with %s for the jobs
	done     string          // the past participle for the report, such as "cancelled"
	states   []sqlq.JobState // the states that the action applies to
}

// noSuchJob is [sqlq.ErrNotFound] in the command's terms.
type noSuchJob struct{}

func (noSuchJob) Error() string { return "no such job in this queue" }

func (noSuchJob) Unwrap() error { return sqlq.ErrNotFound }

var waitingStates = []sqlq.JobState{sqlq.JobReady, sqlq.JobScheduled, sqlq.JobRetrying}

func (s *shell) jobsRun(ctx context.Context, cmd *cli.Command) error {
	return s.changeJobs(ctx, cmd, jobChange{sqlq.JobChange{Action: sqlq.JobRunNow}, "run %s now", "made due now", waitingStates[1:]})
}

func (s *shell) jobsCancel(ctx context.Context, cmd *cli.Command) error {
	states := append(slices.Clone(waitingStates), sqlq.JobRunning)
	return s.changeJobs(ctx, cmd, jobChange{sqlq.JobChange{Action: sqlq.JobCancel}, "permanently cancel %s", "cancelled", states})
}

func (s *shell) jobsPriority(ctx context.Context, cmd *cli.Command) error {
	if !cmd.IsSet("to") {
		return usageErrorf("missing -to N, the new priority; usage: %s", usage(cmd))
	}
	n := cmd.Int("to")
	c := sqlq.JobChange{Action: sqlq.JobSetPriority, Priority: n}
	return s.changeJobs(ctx, cmd, jobChange{c, fmt.Sprintf("set %%s to priority %d", n), fmt.Sprintf("set to priority %d", n), waitingStates})
}

// selectedJobs are jobs that were in one state when they were selected. The state is empty for IDs
// that were given without -state.
type selectedJobs struct {
	queue *jobQueue
	state sqlq.JobState
	ids   []string
}

// openChanged validates the selection of a change, and returns its queues and the IDs in the arguments.
func (s *shell) openChanged(ctx context.Context, cmd *cli.Command) (queues []*jobQueue, ids []string, done func(), err error) {
	if coversSeveral(cmd) {
		_, err := queuePatterns(cmd)
		if err = cmp.Or(err, checkJobSelection(cmd, nil)); err != nil {
			return nil, nil, nil, err
		}
		queues, done, err = s.openJobQueues(ctx, cmd, changingJobs)
		return queues, nil, done, err
	}
	args, err := s.queueArguments(ctx, cmd, "QUEUE", "ID...")
	if err != nil {
		return nil, nil, nil, err
	}
	ids = slices.Compact(slices.Sorted(slices.Values(args[1:])))
	if err := checkJobSelection(cmd, ids); err != nil {
		return nil, nil, nil, err
	}
	q, err := s.openJobs(ctx, cmd, args[0])
	if err != nil {
		return nil, nil, nil, err
	}
	return []*jobQueue{q}, ids, q.close, nil
}

// checkChange rejects a change that the queue's table cannot apply.
func (q *jobQueue) checkChange(ctx context.Context, c sqlq.JobChange) error {
	if q.roleErr != nil {
		return errUnknownRole
	}
	if c.Action == sqlq.JobSetPriority && q.Table().Priority == "" {
		return usageErrorf("table %q has no priority column; set Table.Priority in the service and migrate, or name the column with -column Priority=NAME", q.table.Name)
	}
	_, err := q.ChangeJobs(ctx, nil, c)
	return err
}

func (s *shell) changeJobs(ctx context.Context, cmd *cli.Command, to jobChange) error {
	queues, ids, done, err := s.openChanged(ctx, cmd)
	if err != nil {
		return err
	}
	defer done()
	if len(queues) > 0 { // they share a table
		if err := queues[0].checkChange(ctx, to.JobChange); err != nil {
			return err
		}
	}
	var selected []selectedJobs
	var r sqlq.JobResult
	_, end := s.progress("selecting", 0)
	for _, q := range queues {
		parts, skipped, err := q.selectJobs(ctx, cmd, to, ids)
		if err != nil {
			end()
			return err
		}
		selected = append(selected, parts...)
		addResult(&r, skipped)
	}
	end()
	var byQueue shares
	if coversSeveral(cmd) {
		if err := s.spareDeadLetters(ctx, cmd, selected); err != nil {
			return err
		}
		for _, part := range selected {
			byQueue.add(part.queue.name, len(part.ids))
		}
		s.noteShares(byQueue, jobs)
	}
	total := countSelected(selected)
	if cmd.Bool("dry-run") {
		r.Done = total
	} else if total > 0 {
		subject := fmt.Sprintf("queue %q", queues[0].name)
		if coversSeveral(cmd) {
			subject = byQueue.subject()
		}
		if err := s.confirm(cmd, fmt.Sprintf("%s: %s?", subject, fmt.Sprintf(to.question, jobs(total)))); err != nil {
			return err
		}
		err = s.applyChange(ctx, to.JobChange, selected, total, &r)
	}
	// A job that a filter selected, and that has moved on since, no longer needs to be made due.
	skipFails := len(ids) > 0 || to.Action != sqlq.JobRunNow
	return cmp.Or(err, s.reportJobs(cmd, to.done, r, len(ids) > 0, skipFails))
}

// spareDeadLetters removes the rows whose final state is dead from the jobs that a pattern has selected.
// A group has such rows if a program consumes its dead letters, or has published to it.
func (s *shell) spareDeadLetters(ctx context.Context, cmd *cli.Command, selected []selectedJobs) error {
	if countSelected(selected) == 0 {
		return nil
	}
	t := selected[0].queue.sqlBackend
	if t.table.FinalState == "" || t.table.Group == "" {
		return nil
	}
	q, err := t.queue(ctx, selected[0].queue.name)
	if err != nil {
		return err
	}
	dead, err := q.TableJobs().Select(ctx, tablejobs.Filter{JobFilter: sqlq.JobFilter{State: sqlq.JobDead}})
	if err != nil {
		return err
	}
	isDead := make(map[string]bool)
	for _, part := range dead {
		for _, id := range part.IDs {
			isDead[id] = true
		}
	}
	for i, part := range selected {
		if isNamed(cmd, part.queue.name) {
			continue
		}
		selected[i].ids = slices.DeleteFunc(part.ids, func(id string) bool { return isDead[id] })
		if n := len(part.ids) - len(selected[i].ids); n > 0 {
			s.note("group %q: %s skipped; name the group to include them", part.queue.name, deadLetters(n))
		}
	}
	return nil
}

func countSelected(selected []selectedJobs) (n int) {
	for _, part := range selected {
		n += len(part.ids)
	}
	return n
}

func addResult(sum *sqlq.JobResult, r sqlq.JobResult) {
	sum.Done += r.Done
	sum.Skipped += r.Skipped
	sum.Failed += r.Failed
	sum.Errors = append(sum.Errors, r.Errors...)
}

// checkJobSelection rejects a selection that could include more jobs than intended.
func checkJobSelection(cmd *cli.Command, ids []string) error {
	for _, flag := range append([]string{"state"}, searchNames...) {
		if cmd.IsSet(flag) && cmd.String(flag) == "" { // an unset shell variable must not widen the selection
			return usageErrorf("-%s is empty; give it a value or remove it", flag)
		}
	}
	filters := searches(cmd)
	all := cmd.Bool("all")
	if len(ids) > 0 && (filters || all) || filters && all || len(ids) == 0 && !filters && !all && cmd.String("state") == "" {
		return usageErrorf("select jobs either by ID, or with -state, -type, -key, -id or -text, or with -all; for several queues, use -queue")
	}
	return nil
}

// selectJobs returns the jobs to change. The result counts the given IDs that the change does not
// apply to.
func (q *jobQueue) selectJobs(ctx context.Context, cmd *cli.Command, to jobChange, ids []string) (selected []selectedJobs, r sqlq.JobResult, err error) {
	f, err := q.filter(cmd)
	switch {
	case err != nil:
		return nil, r, err
	case f.State == sqlq.JobDead:
		return nil, r, usageErrorf("dead jobs are changed with settle dead redrive, edit and delete")
	case f.State != "" && !slices.Contains(to.states, f.State):
		return nil, r, usageErrorf("%s applies to jobs in the states %v, not to %s jobs", cmd.FullName(), to.states, f.State)
	case f.State != "":
		to.states = []sqlq.JobState{f.State}
	case len(ids) == 0: // running jobs are cancelled only on request
		to.states = slices.DeleteFunc(slices.Clone(to.states), func(s sqlq.JobState) bool { return s == sqlq.JobRunning })
	}
	if len(ids) > 0 {
		named := selectedJobs{queue: q, state: f.State}
		for _, id := range ids {
			job, err := q.Job(ctx, id, q.deadLetter)
			switch {
			case errors.Is(err, sqlq.ErrNotFound):
				err = noSuchJob{}
			case err != nil:
				return nil, r, err
			case slices.Contains(to.states, job.Status):
				named.ids = append(named.ids, job.ID)
				continue
			default:
				err = fmt.Errorf("it is %s", job.Status)
			}
			r.Skipped++
			r.Errors = append(r.Errors, sqlq.JobError{ID: id, Skipped: true, Err: err})
		}
		named.ids = slices.Compact(slices.Sorted(slices.Values(named.ids))) // "7" and "07" are one job
		return []selectedJobs{named}, r, nil
	}
	// A job that changes its state between two scans is selected once. Ready jobs are scanned last, so
	// that a job that becomes due meanwhile is not missed.
	seen := make(map[string]bool)
	for _, f.State = range slices.Backward(to.states) {
		ids, err := q.SelectJobs(ctx, f)
		if err != nil && (len(to.states) == 1 || !errors.Is(err, errors.ErrUnsupported)) {
			return nil, r, err
		}
		ids = slices.DeleteFunc(ids, func(id string) bool { return seen[id] })
		for _, id := range ids {
			seen[id] = true
		}
		selected = append(selected, selectedJobs{q, f.State, ids})
	}
	return selected, r, nil
}

// applyChange changes the selected jobs and adds the outcome to sum.
func (s *shell) applyChange(ctx context.Context, c sqlq.JobChange, selected []selectedJobs, total int, sum *sqlq.JobResult) error {
	step, end := s.progress("changing", total)
	defer end()
	left := total
	for _, part := range selected {
		shown := 0
		c.IfState = part.state
		c.Progress = func(r sqlq.JobResult) {
			for ; shown < r.Done+r.Skipped+r.Failed; shown++ {
				step()
			}
		}
		r, err := part.queue.ChangeJobs(ctx, part.ids, c)
		addResult(sum, r)
		left -= r.Done + r.Skipped + r.Failed
		if err != nil {
			return fmt.Errorf("%w; run the command again for the remaining %s", err, jobs(left))
		}
	}
	return nil
}

// reportJobs prints the result of a change. named reports that the jobs were given by ID, and skipFails
// that a skipped job makes the change incomplete.
func (s *shell) reportJobs(cmd *cli.Command, done string, r sqlq.JobResult, named, skipFails bool) error {
	dryRun := cmd.Bool("dry-run")
	if cmd.Bool("json") {
		refusals := make([]map[string]any, len(r.Errors))
		for i, e := range r.Errors {
			refusals[i] = map[string]any{"job": e.ID, "skipped": e.Skipped, "why": truncate(e.Err.Error())}
		}
		result := map[string]any{"done": r.Done, "skipped": r.Skipped, "refused": r.Failed, "refusals": refusals}
		if dryRun {
			result["done"] = 0
			result["dry_run"] = true
			result["matched"] = r.Done
		}
		if err := s.printJSON(result); err != nil {
			return err
		}
	} else {
		summary := fmt.Sprintf("%s %s", jobs(r.Done), done)
		if dryRun {
			summary = fmt.Sprintf("dry run: %s would be %s", jobs(r.Done), done)
		}
		if r.Skipped > 0 {
			summary += fmt.Sprintf(", %d skipped", r.Skipped)
		}
		fmt.Fprintln(s.out, summary)
		for _, e := range r.Errors {
			if skipFails || !e.Skipped {
				s.note("job %s not %s: %v", line(e.ID, wide), done, e.Err)
			}
		}
	}
	found := slices.ContainsFunc(r.Errors, func(e sqlq.JobError) bool { return !errors.Is(e.Err, sqlq.ErrNotFound) })
	switch {
	case named && r.Skipped > 0 && !found:
		return fmt.Errorf("%s: %w; settle jobs list prints the IDs", count(r.Skipped, "ID", "IDs"), noSuchJob{})
	case skipFails && r.Skipped > 0:
		return partialError(fmt.Sprintf("%s could not be %s", jobs(r.Skipped+r.Failed), done))
	case r.Failed > 0:
		return partialError(fmt.Sprintf("%s could not be %s", jobs(r.Failed), done))
	}
	return nil
}

func jobs(n int) string { return count(n, "job", "jobs") }
