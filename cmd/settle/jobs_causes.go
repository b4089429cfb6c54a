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

// jobsCauses is `settle jobs causes`.
func (s *shell) jobsCauses(ctx context.Context, cmd *cli.Command) error {
	queues, done, err := s.openJobQueues(ctx, cmd, readingJobs)
	if err != nil {
		return err
	}
	defer done()
	byQueue := make(map[*jobQueue]triage.CauseGroups)
	for _, q := range queues {
		byQueue[q] = triage.CauseGroups{}
	}
	_, err = listJobs(ctx, cmd, queues, func(q *jobQueue, job *sqlq.Job) error {
		byQueue[q].Add(&deadletter.Letter{ID: job.ID, Message: job.Message, Cause: job.Cause, To: q.name})
		return nil
	})
	if err != nil {
		return err
	}
	var all []*causeGroup
	for _, q := range queues {
		all = append(all, byQueue[q].Sorted()...)
	}
	slices.SortStableFunc(all, func(a, b *causeGroup) int { return cmp.Compare(b.Letters, a.Letters) })
	if cmd.Bool("json") {
		for _, g := range all {
			err = cmp.Or(err, s.printJSON(map[string]any{"queue": g.From, "cause": g.Cause, "jobs": g.Letters, "types": g.Types, "job": g.Example}))
		}
		return err
	}
	if len(all) == 0 {
		s.note("no matching %s jobs", cmd.String("state"))
		return nil
	}
	rows := make([]table.Row, len(all))
	for i, g := range all {
		rows[i] = table.Row{g.Letters, cmp.Or(causePattern(g.Cause), "(none recorded)"), line(strings.Join(g.Types, ","), narrow), line(g.From, wide), line(g.Example, narrow)}
	}
	s.print(table.Row{"count", "cause", "type", "queue", "example"}, rows)
	again := "settle" + repeatedFlags(cmd) + " jobs"
	selection := flagIfSet("state", cmd.String("state")) + flagIfSet("text", reason.Part(causePattern(all[0].Cause)))
	s.note("\nshow the example:  %s show %s %s", again, shellQuote(all[0].From), shellQuote(all[0].Example))
	s.note("list similar jobs: %s list%s %s", again, selection, shellQuote(all[0].From))
	return nil
}
