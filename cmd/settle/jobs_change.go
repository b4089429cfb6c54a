package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/triage"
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
		return usageErrorf("missing -to N, the new priority; usage: %s", s.args.usage)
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

// changeSelection is the jobs of a change.
type changeSelection struct {
	jobs     []selectedJobs
	skipped  sqlq.JobResult // the given IDs that the change does not apply to
	hasIDs   bool
	keepsDue bool   // a retrying job is changed even if it has become due since
	close    func() // nil if nothing is open
}

// selectInQueue selects jobs of the queue in the arguments.
func (s *shell) selectInQueue(ctx context.Context, cmd *cli.Command, to jobChange) (c changeSelection, err error) {
	args, err := s.queueArguments(ctx, "QUEUE", "ID...")
	if err != nil {
		return c, err
	}
	ids := slices.Compact(slices.Sorted(slices.Values(args[1:])))
	if err := checkJobSelection(cmd, ids); err != nil {
		return c, err
	}
	q, err := s.openJobs(ctx, cmd, args[0])
	if err != nil {
		return c, err
	}
	c = changeSelection{hasIDs: len(ids) > 0, close: q.close}
	if err := q.checkChange(ctx, to.JobChange); err != nil {
		return c, err
	}
	f, states, err := to.filter(cmd, c.hasIDs)
	if err != nil {
		return c, err
	}
	_, end := s.progress("selecting", 0)
	defer end()
	if c.hasIDs {
		c.jobs, c.skipped, err = q.selectByID(ctx, cmd.IsSet("state"), states, ids)
	} else {
		c.jobs, err = selectInStates(ctx, f, states, q.selectJobs)
	}
	return c, err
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
	selectJobs := s.selectInQueue
	if s.coversSeveral() {
		selectJobs = s.selectInQueues
	}
	c, err := selectJobs(ctx, cmd, to)
	if c.close != nil {
		defer c.close()
	}
	if err != nil {
		return err
	}
	_, asked, _ := jobFilter(cmd) // the selection has validated it
	c.keepsDue = slices.Contains(asked, sqlq.JobReady) || len(asked) == 0 && cmd.IsSet("cause-id")
	selected := c.jobs
	r := c.skipped
	var byQueue shares
	if s.coversSeveral() {
		for _, part := range selected {
			byQueue.add(part.queue.name, len(part.ids))
		}
		s.noteShares(byQueue, jobs)
	}
	total := countSelected(selected)
	if s.dryRun {
		r.Done = total
	} else if total > 0 {
		subject := fmt.Sprintf("queue %q", selected[0].queue.name)
		if s.coversSeveral() {
			subject = byQueue.subject()
		}
		if s.interactive && !s.yes {
			causes, err := causesOf(ctx, cmd, selected)
			if err != nil {
				return err
			}
			s.noteFilters(filtersOf(cmd), causes)
		}
		if err := s.confirm(fmt.Sprintf("%s: %s?", subject, fmt.Sprintf(to.question, jobs(total)))); err != nil {
			return err
		}
		err = s.applyChange(ctx, to.JobChange, c, total, &r)
	}
	// A job that a filter selected, and that has moved on since, no longer needs to be made due.
	skipFails := c.hasIDs || to.Action != sqlq.JobRunNow
	return cmp.Or(err, s.reportJobs(to.done, r, c.hasIDs, skipFails))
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
	for _, flag := range append([]string{"state", "cause-id"}, searchNames...) {
		if cmd.IsSet(flag) && cmd.String(flag) == "" { // an unset shell variable must not widen the selection
			return usageErrorf("-%s is empty; give it a value or remove it", flag)
		}
	}
	filters := searches(cmd) || cmd.IsSet("cause-id")
	all := cmd.Bool("all")
	if len(ids) > 0 && (filters || all) || filters && all || len(ids) == 0 && !filters && !all && cmd.String("state") == "" {
		return usageErrorf("select jobs either by ID, or with -state, -type, -key, -id, -text, -argument or -cause-id, or with -all; for several queues, use -queue")
	}
	return nil
}

// filter returns the selection of the flags, and the states that it covers.
func (c jobChange) filter(cmd *cli.Command, hasIDs bool) (f sqlq.JobFilter, states []sqlq.JobState, err error) {
	f, states, err = jobFilter(cmd)
	if c.Action == sqlq.JobRunNow && len(states) > 1 { // ready jobs are due already
		states = slices.DeleteFunc(states, func(s sqlq.JobState) bool { return s == sqlq.JobReady })
	}
	other := slices.IndexFunc(states, func(s sqlq.JobState) bool { return !slices.Contains(c.states, s) })
	switch {
	case err != nil:
		return f, nil, err
	case slices.Contains(states, sqlq.JobDead):
		return f, nil, usageErrorf("dead jobs are changed with settle dead redrive, edit and delete")
	case other >= 0:
		return f, nil, usageErrorf("%s applies to jobs in the states %v, not to %s jobs", cmd.FullName(), c.states, states[other])
	case len(states) > 0:
		return f, states, nil
	case hasIDs:
		return f, c.states, nil
	}
	// Running jobs are cancelled only on request.
	return f, slices.DeleteFunc(slices.Clone(c.states), func(s sqlq.JobState) bool { return s == sqlq.JobRunning }), nil
}

// selectByID returns the jobs with the given IDs that are in one of the states. The result counts the
// others. With mustStay, the change skips a job that leaves its state.
func (q *jobQueue) selectByID(ctx context.Context, mustStay bool, states []sqlq.JobState, ids []string) (selected []selectedJobs, r sqlq.JobResult, err error) {
	byState := make(map[sqlq.JobState][]string)
	for _, id := range ids {
		job, err := q.Job(ctx, id, q.deadLetter)
		switch {
		case errors.Is(err, sqlq.ErrNotFound):
			err = noSuchJob{}
		case err != nil:
			return nil, r, err
		case slices.Contains(states, job.Status):
			if !mustStay {
				job.Status = ""
			}
			byState[job.Status] = append(byState[job.Status], job.ID)
			continue
		default:
			err = fmt.Errorf("it is %s", job.Status)
		}
		r.Skipped++
		r.Errors = append(r.Errors, sqlq.JobError{ID: id, Skipped: true, Err: err})
	}
	for _, state := range slices.Sorted(maps.Keys(byState)) {
		distinct := slices.Compact(slices.Sorted(slices.Values(byState[state]))) // "7" and "07" are one job
		selected = append(selected, selectedJobs{q, state, distinct})
	}
	return selected, r, nil
}

// jobSelector returns the jobs that match a filter with one state.
type jobSelector func(context.Context, sqlq.JobFilter) ([]selectedJobs, error)

func (q *jobQueue) selectJobs(ctx context.Context, f sqlq.JobFilter) ([]selectedJobs, error) {
	ids, err := q.SelectJobs(ctx, f)
	return []selectedJobs{{q, f.State, ids}}, err
}

// selectInStates selects in each state. A job that changes its state between two scans is selected once.
// Ready jobs are scanned last, so that a job that becomes due meanwhile is not missed.
func selectInStates(ctx context.Context, f sqlq.JobFilter, states []sqlq.JobState, selectJobs jobSelector) (selected []selectedJobs, err error) {
	seen := make(map[string]bool)
	for _, f.State = range slices.Backward(states) {
		parts, err := selectJobs(ctx, f)
		if err != nil && (len(states) == 1 || !errors.Is(err, errors.ErrUnsupported)) {
			return nil, err
		}
		for _, part := range parts {
			part.ids = slices.DeleteFunc(part.ids, func(id string) bool { return seen[id] })
			for _, id := range part.ids {
				seen[id] = true
			}
			selected = append(selected, part)
		}
	}
	return selected, nil
}

// applyChange changes the selected jobs and adds the outcome to sum.
func (s *shell) applyChange(ctx context.Context, c sqlq.JobChange, selected changeSelection, total int, sum *sqlq.JobResult) error {
	step, end := s.progress("changing", total)
	defer end()
	left := total
	for _, part := range selected.jobs {
		queue := part.queue.Browser
		if selected.keepsDue && part.state == sqlq.JobRetrying {
			queue = triage.WithDue(queue, queue)
		}
		shown := 0
		c.IfState = part.state
		c.Progress = func(r sqlq.JobResult) {
			for ; shown < r.Done+r.Skipped+r.Failed; shown++ {
				step()
			}
		}
		r, err := queue.ChangeJobs(ctx, part.ids, c)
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
func (s *shell) reportJobs(done string, r sqlq.JobResult, named, skipFails bool) error {
	dryRun := s.dryRun
	if s.json {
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
		if err := s.printResult(result); err != nil {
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
