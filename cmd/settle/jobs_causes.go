package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// failedStates is the value of -state that covers a failed job whether or not it is due.
const failedStates = "retrying,ready"

// jobsCauses is `settle jobs causes`.
func (s *shell) jobsCauses(ctx context.Context, cmd *cli.Command) error {
	queues, done, err := s.openJobQueues(ctx, cmd)
	if err != nil {
		return err
	}
	defer done()
	state := cmd.String("state")
	countsFailed := !cmd.IsSet("state")
	var states []sqlq.JobState
	if countsFailed {
		state = failedStates
		states = []sqlq.JobState{sqlq.JobRetrying}
	}
	byQueue := make(map[*jobQueue]triage.CauseGroups)
	for _, q := range queues {
		byQueue[q] = triage.CauseGroups{}
		if countsFailed {
			q.Browser = triage.WithDue(q.Browser, q.Browser)
		}
	}
	retrying := make(map[string]bool) // such a job is read again if it becomes due meanwhile
	_, err = s.listJobs(ctx, cmd, queues, states, func(q *jobQueue, job *sqlq.Job) error {
		if !retrying[job.ID] || job.Status == sqlq.JobDead { // a table of dead letters has its own ids
			byQueue[q].Add(&deadletter.Letter{ID: job.ID, Message: job.Message, Cause: job.Cause, To: q.name})
		}
		if job.Status == sqlq.JobRetrying {
			retrying[job.ID] = true
		}
		return nil
	})
	s.suggestForJobs(cmd, queues)
	if err != nil {
		return err
	}
	var all []*causeGroup
	for _, q := range queues {
		all = append(all, byQueue[q].Sorted()...)
	}
	for _, g := range all {
		if countsFailed || strings.EqualFold(state, string(sqlq.JobRetrying)) {
			g.ID = reason.FailedID(g.ID)
		}
	}
	slices.SortStableFunc(all, func(a, b *causeGroup) int { return cmp.Compare(b.Letters, a.Letters) })
	if s.json {
		for _, g := range all {
			err = cmp.Or(err, s.printJSON(map[string]any{"queue": g.From, "cause": g.Cause, "cause_id": g.ID, "jobs": g.Letters, "types": g.Types, "job": g.Example}))
		}
		return err
	}
	if len(all) == 0 {
		s.note("no matching %s jobs", cmp.Or(cmd.String("state"), "failed"))
		return nil
	}
	rows := make([]table.Row, len(all))
	for i, g := range all {
		rows[i] = table.Row{g.Letters, cmp.Or(causePattern(g.Cause), "(none recorded)"), line(strings.Join(g.Types, ","), narrow), line(g.From, wide), line(g.Example, narrow), g.ID}
	}
	s.print(table.Row{"count", "cause", "type", "queue", "example", "cause id"}, rows)
	again := "settle" + s.repeatedFlags() + " jobs"
	selection := flagIfSet("state", state) + " -cause-id " + all[0].ID
	for _, flag := range append([]string{"dead"}, searchNames...) {
		selection += flagIfSet(flag, cmd.String(flag))
	}
	queue := queueArgument(all[0].From)
	s.note("\nshow the example:  %s show %s %s", again, queue, shellQuote(all[0].Example))
	s.note("list its jobs:     %s list%s %s", again, selection, queue)
	return nil
}

// queueArgument returns the name of a queue or group as the first argument of a suggested command.
func queueArgument(name string) string {
	if strings.HasPrefix(name, "-") {
		return "-- " + shellQuote(name)
	}
	return shellQuote(name)
}
