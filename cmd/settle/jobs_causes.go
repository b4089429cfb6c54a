package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

// jobsCauses is `settle jobs causes`.
func (s *shell) jobsCauses(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	if len(sel.States) == 0 {
		sel.States = []sqlq.JobState{sqlq.JobWaiting}
		sel.Failed = true
	}
	all, err := s.readJobCauses(ctx, sel)
	if err != nil {
		return err
	}
	if s.json {
		for _, c := range all {
			err = cmp.Or(err, s.printJSON(map[string]any{"queue": c.Queues[0], "cause": c.Text, "cause_id": c.ID, "jobs": c.Count, "types": c.Types, "job": c.Example}))
		}
		return err
	}
	if len(all) == 0 {
		s.note("no matching %s jobs", cmp.Or(sel.given["state"], "failed"))
		return nil
	}
	rows := make([]table.Row, len(all))
	for i, c := range all {
		rows[i] = table.Row{c.Count, cmp.Or(causePattern(c.Text), "(none recorded)"), line(strings.Join(c.Types, ","), narrow), shownName(c.Queues[0]), line(c.Example, narrow), c.ID}
	}
	s.print(table.Row{"count", "cause", "type", "queue", "example", "cause id"}, rows)
	first := all[0]
	again := "settle" + s.repeatedFlags() + " jobs"
	flags := flagIfSet("state", cmp.Or(sel.given["state"], string(sqlq.JobWaiting))) + " -cause-id " + first.ID + flagIfSet("dead", sel.DeadLetter)
	s.note("\nshow the example:  %s show%s%s", again, flagIfSet("dead", sel.DeadLetter), operands(first.Queues[0], first.Example))
	s.note("list its jobs:     %s list%s%s%s", again, flags, sel.flags(searchNames...), operands(first.Queues[0]))
	return nil
}

// readJobCauses returns the causes of the selected jobs of each queue, the most frequent first.
func (s *shell) readJobCauses(ctx context.Context, sel selection) (all []*action.Cause, err error) {
	queues, done, err := s.openJobQueues(ctx, sel.DeadLetter)
	if err != nil {
		return nil, err
	}
	defer done()
	byQueue := make(map[*jobQueue]*action.Tally)
	for _, q := range queues {
		byQueue[q] = new(action.Tally)
	}
	seen := make(map[string]bool) // a job is read again if it is retried meanwhile
	_, err = s.listJobs(ctx, queues, sel, paging{}, func() {}, func(q *jobQueue, job *sqlq.Job) error {
		isDead := job.Status == sqlq.JobDead // a table of dead letters has its own ids
		if job.HasFailed() && (isDead || !seen[job.ID]) {
			byQueue[q].Add(action.OfJob(job, q.name))
		}
		if !isDead {
			seen[job.ID] = true
		}
		return nil
	})
	s.suggestForJobs(sel.Argument, queues)
	for _, q := range queues {
		all = append(all, byQueue[q].Sorted()...)
	}
	slices.SortStableFunc(all, func(a, b *action.Cause) int { return cmp.Compare(b.Count, a.Count) })
	return all, err
}
