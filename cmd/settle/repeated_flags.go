package main

import (
	"context"
	"slices"

	"github.com/urfave/cli/v3"
)

// This file rejects different values for a flag that takes one. The parser would keep only the last.

// positionFlags say where a command continues. A hint adds them to the previous command line, so their
// last value applies.
var positionFlags = []string{"after", "skip"}

// rejectRepeats makes cmd and the commands below it check for repeated flags before they run.
// conflicts are the checks of the flags that cmd inherits.
func rejectRepeats(cmd *cli.Command, conflicts ...func() error) {
	conflicts = slices.Clone(conflicts)
	for _, flag := range cmd.Flags {
		if slices.Contains(positionFlags, flag.Names()[0]) {
			continue
		}
		switch flag := flag.(type) {
		case *cli.StringFlag:
			conflicts = append(conflicts, watchValues(flag, &flag.Validator))
		case *cli.IntFlag:
			conflicts = append(conflicts, watchValues(flag, &flag.Validator))
		case *cli.DurationFlag:
			conflicts = append(conflicts, watchValues(flag, &flag.Validator))
		case *cli.BoolFlag:
			conflicts = append(conflicts, watchValues(flag, &flag.Validator))
		}
	}
	for _, below := range cmd.Commands {
		rejectRepeats(below, conflicts...)
	}
	action := cmd.Action
	cmd.Action = func(ctx context.Context, cmd *cli.Command) error {
		for _, conflict := range conflicts {
			if err := conflict(); err != nil {
				return err
			}
		}
		return action(ctx, cmd)
	}
}

// watchValues collects the values of a flag through its validator. The result returns an error if those
// of the command line differ.
func watchValues[T comparable](flag cli.Flag, validator *func(T) error) (conflict func() error) {
	var values []T
	validate := *validator
	*validator = func(value T) error {
		values = append(values, value)
		if validate == nil {
			return nil
		}
		return validate(value)
	}
	return func() error {
		given := values[max(len(values)-flag.(cli.Countable).Count(), 0):] // the first may be from the environment
		if !slices.ContainsFunc(given, func(value T) bool { return value != given[0] }) {
			return nil
		}
		return usageErrorf("-%s is repeated, but takes one value; keep one, or run the command once for each", flag.Names()[0])
	}
}
