package main

import (
	"context"
	"slices"

	"github.com/urfave/cli/v3"
)

// This file reports a flag that takes one value and was given several.

var (
	// changingCommands change the jobs or dead letters that their flags select.
	changingCommands = []string{"jobs run", "jobs cancel", "jobs priority", "dead redrive", "dead delete"}
	// narrowingFlags look as if each further value narrowed the selection.
	narrowingFlags = []string{"argument", "text"}
)

// flagValues has the values that each string flag was given, in order.
type flagValues map[cli.Flag][]string

// checkRepeats makes the commands below parent check for repeated flags before they run.
func (s *shell) checkRepeats(parent *cli.Command, values flagValues) {
	for _, flag := range parent.Flags {
		if text, ok := flag.(*cli.StringFlag); ok {
			values.record(text)
		}
	}
	for _, cmd := range parent.Commands {
		s.checkRepeats(cmd, values)
	}
	action := parent.Action
	parent.Action = func(ctx context.Context, cmd *cli.Command) error {
		if err := s.reportRepeats(cmd, values); err != nil {
			return err
		}
		return action(ctx, cmd)
	}
}

// record collects the values of a flag, which itself keeps only the last.
func (v flagValues) record(flag *cli.StringFlag) {
	validate := flag.Validator
	flag.Validator = func(value string) error {
		v[flag] = append(v[flag], value)
		if validate == nil {
			return nil
		}
		return validate(value)
	}
}

// losesValue reports whether a flag has dropped a value from the command line for another.
func (v flagValues) losesValue(flag cli.Flag) bool {
	switch flag := flag.(type) {
	case *cli.StringFlag:
		given := v[flag][max(len(v[flag])-flag.Count(), 0):] // the first may be from the environment
		return slices.ContainsFunc(given, func(value string) bool { return value != given[0] })
	case *cli.IntFlag, *cli.FloatFlag, *cli.DurationFlag:
		return flag.(cli.Countable).Count() > 1
	}
	return false
}

func (s *shell) reportRepeats(cmd *cli.Command, values flagValues) error {
	isChange := slices.ContainsFunc(changingCommands, func(name string) bool { return cmd.FullName() == cmd.Root().Name+" "+name })
	for _, level := range cmd.Lineage() {
		for _, flag := range level.Flags {
			switch name := flag.Names()[0]; {
			case !values.losesValue(flag):
			case isChange && slices.Contains(narrowingFlags, name):
				return usageErrorf("-%s is repeated, but takes one value, so nothing was changed; combine different flags, such as -argument with -text or -type, or select by ID", name)
			default:
				s.note("warning: -%s is repeated; only its last value applies", name)
			}
		}
	}
	return nil
}
