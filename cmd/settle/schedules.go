package main

import (
	"context"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq/schedule"
)

// This file lists the schedules that the code of services defines.

// scheduleEntries is `settle schedules`.
func (s *shell) scheduleEntries(ctx context.Context, cmd *cli.Command) error {
	change, entry, err := entryChangeOf(cmd)
	if err != nil {
		return err
	}
	t, err := s.openDatabase("set -url to the database that has the schedule table")
	if err != nil {
		return err
	}
	defer t.close()
	names, err := t.namedOrFound(ctx, s.args, "schedule", func(i inventory) []string { return i.schedules })
	if err != nil {
		return err
	}
	if change != nil {
		return s.changeEntry(ctx, t, names, change, entry)
	}
	only := schedule.StoredFilter(cmd.String("only"))
	var rows []table.Row
	var overdue bool
	var paused []schedule.Status
	tables := operands(s.args.values...)
	if len(names) > 1 {
		tables = " TABLE"
	}
	for _, name := range names {
		entries, err := t.scheduler(name).Status(ctx)
		if err != nil {
			return err
		}
		byName := make(map[string][]schedule.Status)
		for _, e := range entries {
			byName[e.Name] = append(byName[e.Name], e)
		}
		for _, e := range entries {
			if only == schedule.OnlyProblems && !e.NeedsAttention() || only == schedule.OnlyPaused && !e.Paused {
				continue
			}
			if e.Paused && currentRow(byName[e.Name]).When == e.When {
				paused = append(paused, e)
			}
			overdue = overdue || e.Overdue
			state := scheduleState{
				last: e.Last, next: e.Next, job: e.LastJob, skipped: e.Skipped, skipReason: e.SkipReason, runSkipped: e.RunSkipped, keyHolder: e.KeyHolder,
				paused: e.Paused, overdue: e.Overdue, blocked: e.Blocked,
			}
			row := append(table.Row{"", shownName(e.Name), line(e.When, wide)}, state.cells()...)
			if len(names) > 1 {
				row[0] = shownName(name)
			}
			rows = append(rows, row)
			if s.json {
				if err := s.printJSON(state.fields(map[string]any{"table": name, "name": e.Name, "when": e.When, "dropped_since": utc(e.DroppedSince)})); err != nil {
					return err
				}
			}
		}
	}
	switch {
	case s.json:
	case len(rows) == 0 && only != "":
		s.note("no matching schedules")
	case len(rows) == 0:
		s.note("no schedules; an entry is listed once a scheduler has run it")
	default:
		s.print(append(table.Row{"table", "name", "when"}, scheduleColumns...), rows)
		if len(paused) > 0 {
			s.note("\npaused: the next run advances, but nothing is enqueued")
			for _, e := range paused {
				s.note("resuming %s drops any runs from %s until then", shownName(e.Name), formatTime(e.DroppedSince))
			}
			s.note("resume an entry: settle%s schedules -resume NAME%s", s.repeatedFlags(), tables)
		}
		if overdue {
			s.note("\noverdue: no scheduler is running, publishing fails, or the entry was removed or given other times")
			s.note("forget a removed entry: settle%s schedules -forget NAME%s", s.repeatedFlags(), tables)
		}
	}
	if found, err := t.discover(ctx); err == nil && len(found.stores) > 0 && !s.json {
		s.note("\nthe database also has stored schedules: settle%s stored-schedules list", s.repeatedFlags())
	}
	return nil
}
