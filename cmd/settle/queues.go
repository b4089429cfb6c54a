package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file has the commands that summarize a database: its queues and outboxes.

// brokerLimit is the hint for using a job command on a broker.
const brokerLimit = "brokers cannot list or change single jobs; use settle depth, settle tail and settle dead"

// queues is `settle queues`.
func (s *shell) queues(ctx context.Context, _ *cli.Command) error {
	if err := s.args.none("name the table with -table"); err != nil {
		return err
	}
	t, err := s.openDatabase(brokerLimit)
	if err != nil {
		return err
	}
	defer t.close()
	return s.printQueues(ctx, t)
}

// printQueues prints the counts of each queue in the table.
func (s *shell) printQueues(ctx context.Context, t *sqlBackend) error {
	b, err := t.browser(ctx)
	if err != nil {
		return err
	}
	queues, err := s.tableQueues(ctx, t, b)
	if err != nil {
		return err
	}
	shared := s.sharedStates(ctx)
	var rows []table.Row
	var notes []string
	for _, tq := range queues {
		q := tq.Open(b)
		name := cmp.Or(tq.Name, t.table.Name)
		counts, err := q.CountJobs(ctx, tq.DeadLetter)
		if err != nil {
			return err
		}
		state := shared[controlname.Current(slices.Collect(maps.Values(shared)), q.Place().ControlName(), q.Place().Queue)]
		row := table.Row{shownName(name)}
		atLeast := []sqlq.JobState{}
		value := map[string]any{"queue": name, "dead_letter": tq.DeadLetter, "paused": state.Paused, "key_pauses": keyPausesJSON(state)}
		f := s.formatWith(ctx, func(ctx context.Context) (int, error) { return triage.EstimateFromCounts(ctx, q, counts) })
		f.addEstimate(value)
		for _, c := range counts {
			switch value[string(c.State)] = c.N; {
			case c.Unknown != "":
				row = append(row, "-")
				value[string(c.State)] = nil
				if c.State != sqlq.JobDead && !slices.Contains(notes, c.Unknown) {
					notes = append(notes, c.Unknown)
				}
			case c.State == sqlq.JobReady && f.estimate > 0:
				row = append(row, f.backlog(&c.N))
				atLeast = append(atLeast, c.State)
			case c.AtLeast:
				row = append(row, fmt.Sprintf("%d+", c.N))
				atLeast = append(atLeast, c.State)
			default:
				row = append(row, fmt.Sprint(c.N))
			}
			if c.State == sqlq.JobCompleted && t.table.FinalState != "" {
				value["succeeded"] = c.Succeeded
				value["dropped"] = c.Dropped
				value["cancelled"] = c.Cancelled
				value["expired"] = c.Expired
			}
			if except := display.Unsuccessful(c.Dropped, c.Cancelled, c.Expired); except != "" {
				row[len(row)-1] = fmt.Sprintf("%s (%s)", row[len(row)-1], except)
			}
		}
		value["at_least"] = atLeast
		rows = append(rows, append(row, cmp.Or(pauseText(state), keyPausesText(state))))
		if s.json {
			if err := s.printJSON(value); err != nil {
				return err
			}
		}
	}
	if s.json {
		return nil
	}
	if len(rows) > 0 {
		s.print(table.Row{"queue", "ready", "scheduled", "retrying", "running", "completed", "dead", "paused"}, rows)
	} else if skipped, err := b.Queues(ctx); err != nil {
		return err
	} else if len(skipped) == 0 {
		s.note("table %q is empty; a queue is listed while it has rows", t.table.Name)
	}
	if found, err := t.discover(ctx); err == nil {
		if others := slices.DeleteFunc(found.queues, func(name string) bool { return name == t.scope.qualify(t.table.Name) }); len(others) > 0 {
			notes = append(notes, "other queue tables, for -table: "+choices(others))
		}
	}
	if len(notes) > 0 {
		s.note("\n%s", strings.Join(notes, "\n"))
	}
	return nil
}

// sharedStates returns the pauses and limits by queue, if there is a control table.
func (s *shell) sharedStates(ctx context.Context) map[string]control.Queue {
	states := make(map[string]control.Queue)
	ctl, end, err := s.openControl()
	if err == nil {
		defer end()
		var all []control.Queue
		all, err = ctl.Queues(ctx)
		for _, q := range all {
			states[q.Name] = q
		}
	}
	if err != nil && !errors.Is(err, control.ErrNoTable) {
		s.note("warning: cannot check which queues are paused: %v", err)
	}
	return states
}

// namedOrFound returns the tables that the arguments name, or else the discovered tables of a kind.
func (t *sqlBackend) namedOrFound(ctx context.Context, args arguments, kind string, of func(inventory) []string) ([]string, error) {
	if len(args.values) > 0 {
		return args.values, nil
	}
	found, err := t.discover(ctx)
	if err == nil && len(of(found)) == 0 {
		err = usageErrorf("no %s table found; check -table-prefix and -schema, or name it: %s", kind, args.usage)
	}
	return of(found), err
}

// outbox is `settle outbox`.
func (s *shell) outbox(ctx context.Context, _ *cli.Command) error {
	t, err := s.openDatabase("set -url to the database that has the outbox")
	if err != nil {
		return err
	}
	defer t.close()
	names, err := t.namedOrFound(ctx, s.args, "outbox", func(i inventory) []string { return i.outboxes })
	if err != nil {
		return err
	}
	var rows []table.Row
	for _, name := range names {
		d, err := t.outbox(name).Depth(ctx)
		if err != nil {
			return err
		}
		age, seconds := ageOf(d)
		f := depthFormat{capped: true}
		rows = append(rows, table.Row{shownName(name), f.count(d.Ready), f.count(d.InWork), f.count(d.Delayed), f.count(d.Dead), age})
		if s.json {
			if err := s.printJSON(map[string]any{"outbox": name, "ready": d.Ready, "in_work": d.InWork, "delayed": d.Delayed, "dead": d.Dead, "age_seconds": seconds}); err != nil {
				return err
			}
		}
	}
	if !s.json {
		s.print(table.Row{"outbox", "ready", "sending", "delayed", "dead", "age of next"}, rows)
	}
	return nil
}

// scheduler returns a scheduler without entries, for reading a schedule table.
func (t *sqlBackend) scheduler(name string) *schedule.Scheduler {
	schema, table := splitName(t.scope.qualify(name))
	return &schedule.Scheduler{DB: t, TableSchema: schema, Table: table}
}

// utc returns a time for JSON output, or nil if it is zero.
func utc(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return new(t.UTC())
}
