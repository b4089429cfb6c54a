package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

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
}

var entryChanges = []entryChange{
	{"pause", "pause the entry `NAME` in all processes; its runs are skipped", "paused", "paused", (*schedule.Scheduler).Pause},
	{"resume", "resume the entry `NAME`; its skipped runs are not made up", "resumed", "resumed", (*schedule.Scheduler).Resume},
	{"forget", "delete the overdue entry `NAME`, which was removed or renamed; its missed runs are not made up", "forgot", "forgotten", (*schedule.Scheduler).Forget},
}

func scheduleFlags() (flags []cli.Flag) {
	for _, c := range entryChanges {
		flags = append(flags, &cli.StringFlag{Name: c.flag, Usage: c.usage, OnlyOnce: c.flag != "forget"})
	}
	return flags
}

// requestedChanges returns the changes whose flags are set.
func requestedChanges(cmd *cli.Command) []entryChange {
	return slices.DeleteFunc(slices.Clone(entryChanges), func(c entryChange) bool { return !cmd.IsSet(c.flag) })
}

// changeEntry is `settle schedules` with -pause, -resume or -forget.
func (s *shell) changeEntry(ctx context.Context, cmd *cli.Command, t *sqlBackend, tables []string) error {
	changes := requestedChanges(cmd)
	if len(changes) > 1 {
		return usageErrorf("-%s cannot be combined with -%s", changes[0].flag, changes[1].flag)
	}
	c := changes[0]
	name := cmd.String(c.flag)
	if len(tables) > 1 {
		return usageErrorf("-%s needs one schedule table as its argument; choose from: %s", c.flag, strings.Join(tables, ", "))
	}
	if err := misplacedURL(name); err != nil {
		return err
	}
	err := c.apply(t.scheduler(tables[0]), ctx, name)
	if c.flag != "forget" { // scripts depend on its exit code
		err = markNotFound(err)
	}
	if err != nil {
		return err
	}
	if cmd.Bool("json") {
		return s.printJSON(map[string]any{"table": tables[0], c.field: name})
	}
	fmt.Fprintf(s.out, "%s the schedule %q\n", c.did, name)
	return nil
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
