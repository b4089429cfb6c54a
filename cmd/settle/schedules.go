package main

import (
	"cmp"
	"context"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"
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
	var rows []table.Row
	var overdue, paused bool
	tables := operands(s.args.values...)
	if len(names) > 1 {
		tables = " TABLE"
	}
	for _, name := range names {
		entries, err := t.scheduler(name).Status(ctx)
		if err != nil {
			return err
		}
		for _, e := range entries {
			var status []string
			if e.Paused {
				status = append(status, "paused")
				paused = true
			}
			if e.Overdue {
				status = append(status, "overdue")
				overdue = true
			}
			row := table.Row{"", shownName(e.Name), line(e.When, wide), cmp.Or(formatTime(e.Last), "never"), cmp.Or(formatTime(e.Next), "-"), strings.Join(status, ", ")}
			if len(names) > 1 {
				row[0] = shownName(name)
			}
			rows = append(rows, row)
			if s.json {
				if err := s.printJSON(map[string]any{"table": name, "name": e.Name, "when": e.When, "last": utc(e.Last), "next": utc(e.Next), "overdue": e.Overdue, "paused": e.Paused}); err != nil {
					return err
				}
			}
		}
	}
	switch {
	case s.json:
	case len(rows) == 0:
		s.note("no schedules; an entry is listed once a scheduler has run it")
	default:
		s.print(table.Row{"table", "name", "when", "last run", "next run", "status"}, rows)
		if paused {
			s.note("\npaused: the times advance, but nothing is enqueued, except by releases that cannot pause")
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
