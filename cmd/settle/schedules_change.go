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

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file has the flags of `settle schedules` that change an entry.

// entryChange is one of those flags.
type entryChange struct {
	flag, usage string
	did, field  string // name the result in text and in JSON
	apply       func(*schedule.Scheduler, context.Context, string) error
	// loss returns what the change drops from an entry with these rows.
	loss func(rows []schedule.Status, now time.Time) entryLoss
}

var entryChanges = []entryChange{
	{"pause", "pause the entry `NAME` in all processes; its runs are skipped", "paused", "paused", (*schedule.Scheduler).Pause, pauseLoss},
	{"resume", "resume the entry `NAME`; its skipped runs are not made up", "resumed", "resumed", (*schedule.Scheduler).Resume, resumeLoss},
	{"forget", "delete the overdue entry `NAME`, which was removed or renamed, with its missed runs, its history and its pause", "forgot", "forgotten", (*schedule.Scheduler).Forget, forgetLoss},
}

// entryLoss is what a change drops. It is zero if that is nothing.
type entryLoss struct {
	text   string
	fields map[string]any // for JSON
}

// currentRow returns the row of an entry's present times. Those of its earlier times have stopped advancing.
func currentRow(rows []schedule.Status) schedule.Status {
	if len(rows) == 0 {
		return schedule.Status{}
	}
	return slices.MaxFunc(rows, func(a, b schedule.Status) int { return a.Next.Compare(b.Next) })
}

func pauseLoss(rows []schedule.Status, _ time.Time) entryLoss {
	if e := currentRow(rows); e.Overdue && !e.Next.IsZero() {
		return missedLoss(e.Next)
	}
	return entryLoss{}
}

// missedLoss describes the runs that were already overdue when a pause began.
func missedLoss(since time.Time) entryLoss {
	return entryLoss{
		fmt.Sprintf("the pause also drops the runs that were missed since %s; a resume does not make them up", formatTime(since)),
		map[string]any{"dropped_since": utc(since)},
	}
}

func resumeLoss(rows []schedule.Status, now time.Time) entryLoss {
	e := currentRow(rows)
	if !e.Paused {
		return entryLoss{}
	}
	return entryLoss{
		fmt.Sprintf("the resume drops any runs from %s to %s", formatTime(e.DroppedSince), formatTime(now)),
		map[string]any{"dropped_since": utc(e.DroppedSince), "dropped_until": utc(now)},
	}
}

func forgetLoss(rows []schedule.Status, _ time.Time) entryLoss {
	var parts []string
	var times []string
	for _, e := range rows {
		if e.Overdue {
			times = append(times, e.When)
			parts = append(parts, fmt.Sprintf("the times %q with their missed runs since %s", e.When, cmp.Or(formatTime(e.Next), "an unknown time")))
		}
	}
	if times == nil {
		return entryLoss{}
	}
	whole := len(times) == len(rows)
	if whole {
		parts = append(parts, "the history")
	}
	if whole && rows[0].Paused {
		parts = append(parts, "the pause, so the entry runs if it is added again")
	}
	return entryLoss{
		"forgetting removes " + strings.Join(parts, "; "),
		map[string]any{"removed_times": times, "removed_history": whole, "removed_pause": whole && rows[0].Paused},
	}
}

func scheduleFlags() (flags []cli.Flag) {
	for _, c := range entryChanges {
		flags = append(flags, &cli.StringFlag{Name: c.flag, Usage: c.usage})
	}
	return append(flags, onlyFlag(), &cli.BoolFlag{Name: "dry-run", Usage: "print what -pause, -resume or -forget would drop; change nothing"})
}

// entryChangeOf returns the change whose flag is set, or nil, and the name of its entry.
func entryChangeOf(cmd *cli.Command) (_ *entryChange, name string, err error) {
	changes := slices.DeleteFunc(slices.Clone(entryChanges), func(c entryChange) bool { return !cmd.IsSet(c.flag) })
	switch len(changes) {
	case 0:
		return nil, "", nil
	case 1:
		if cmd.IsSet("only") {
			return nil, "", usageErrorf("-%s cannot be combined with -only", changes[0].flag)
		}
		return &changes[0], cmd.String(changes[0].flag), nil
	}
	return nil, "", usageErrorf("-%s cannot be combined with -%s", changes[0].flag, changes[1].flag)
}

// changeEntry is `settle schedules` with -pause, -resume or -forget.
func (s *shell) changeEntry(ctx context.Context, t *sqlBackend, tables []string, c *entryChange, name string) error {
	if len(tables) > 1 {
		return usageErrorf("-%s needs one schedule table as its argument; choose from: %s", c.flag, choices(tables))
	}
	scheduler := t.scheduler(tables[0])
	rows, err := scheduler.StatusOf(ctx, name)
	switch {
	case s.dryRun && err == nil && c.flag == "forget" && !slices.ContainsFunc(rows, func(e schedule.Status) bool { return e.Overdue }):
		err = fmt.Errorf("the schedule %q is not overdue, so it cannot be forgotten; remove it from every scheduler first", name)
	case !s.dryRun && (err == nil || errors.Is(err, schedule.ErrNoEntry)): // the change has its own advice for an unknown name
		err = c.apply(scheduler, ctx, name)
	}
	switch {
	case errors.Is(err, schedule.ErrAmbiguousName):
		return usageErrorf("%v", err)
	case err != nil && c.flag == "forget": // scripts depend on its exit code
		return err
	case err != nil:
		return markNotFound(err)
	}
	loss := c.loss(rows, time.Now())
	result := map[string]any{"table": tables[0], c.field: name}
	text := fmt.Sprintf("%s the schedule %q", c.did, name)
	if s.dryRun {
		result["dry_run"] = true
		text = fmt.Sprintf("dry run: would %s the schedule %q", c.flag, name)
	}
	return s.printScheduleChange(text, result, loss)
}

// printScheduleChange prints the result of a change to either kind of schedule, and what the change drops.
func (s *shell) printScheduleChange(text string, fields map[string]any, loss entryLoss) error {
	if s.json {
		maps.Copy(fields, loss.fields)
		return s.printJSON(fields)
	}
	_, err := fmt.Fprintln(s.out, text)
	if loss.text != "" {
		s.note("%s", loss.text)
	}
	return err
}

// noSuchSchedule gives [schedule.ErrNoEntry] the exit code of [sqlq.ErrNotFound].
type noSuchSchedule struct{ error }

func (noSuchSchedule) Unwrap() error { return sqlq.ErrNotFound }

func markNotFound(err error) error {
	if errors.Is(err, schedule.ErrNoEntry) {
		return noSuchSchedule{err}
	}
	return err
}
