package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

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
		flags = append(flags, &cli.StringFlag{Name: c.flag, Usage: c.usage})
	}
	return append(flags, onlyFlag())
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
	err := c.apply(t.scheduler(tables[0]), ctx, name)
	if c.flag != "forget" { // scripts depend on its exit code
		err = markNotFound(err)
	}
	if err != nil {
		return err
	}
	if s.json {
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
