package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"
)

// This file parses the flags and arguments that several commands share. An action reads its other flags
// itself, and passes plain values to the functions that it calls.

// parseShared fills the shell's target, arguments, output format and confirmation before an action runs.
func (s *shell) parseShared(ctx context.Context, cmd *cli.Command) (_ context.Context, err error) {
	if cmd.Command(cmd.Args().First()) != nil { // the subcommand is next
		return ctx, nil
	}
	s.target = target{
		url: cmd.String("url"), managementURL: cmd.String("management-url"), token: cmd.String("token"), subscription: cmd.String("subscription"),
		scope: tableScope{schema: cmd.String("schema"), prefix: cmd.String("table-prefix")},
		table: cmd.String("table"), namesTable: cmd.IsSet("table"), columns: cmd.StringMap("column"),
		controlURL: cmd.String("control-url"), control: cmd.String("control-table"), namesControl: cmd.IsSet("control-table"),
		allowUnknown: cmd.Bool("allow-unknown"),
	}
	s.json = cmd.Bool("json")
	s.confirmation = confirmation{verb: cmd.Name, yes: cmd.Bool("yes"), dryRun: cmd.Bool("dry-run")}
	names := []string{s.scope.schema, s.scope.prefix, s.table, s.control, s.subscription, cmd.String("from"), cmd.String("to"), cmd.String("dead")}
	// The name of a stored schedule is an application's data, such as user=42. Only the store judges it.
	if cmd.NArg() > 1 || !slices.Contains(cmd.Path(), "stored-schedules") {
		names = append(names, cmd.Args().Slice()...)
	}
	if err := misplacedURL(append(names, cmd.StringSlice("queue")...)...); err != nil {
		return ctx, err
	}
	if err := s.scope.check(); err != nil {
		return ctx, err
	}
	for _, hint := range pasteHintsOf(cmd) {
		s.note("note: %s", hint)
	}
	s.args, err = argumentsOf(cmd)
	return ctx, err
}

// arguments are the positional arguments of a command, or the patterns that replace them.
type arguments struct {
	values   []string
	patterns []string // of -queue
	usage    string   // the command's synopsis, for errors
}

func queueFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "queue", Usage: "instead of the arguments: cover every queue that matches `PATTERN`, in which * is any text (repeatable)"}
}

// argumentsOf returns the arguments of a command. With -queue, it rejects those that need one queue.
func argumentsOf(cmd *cli.Command) (arguments, error) {
	a := arguments{values: cmd.Args().Slice(), patterns: cmd.StringSlice("queue"), usage: fmt.Sprintf("%s [flags] %s", cmd.FullName(), cmd.ArgsUsage)}
	if slices.ContainsFunc(cmd.Flags, func(f cli.Flag) bool { return f.Names()[0] == "queue" }) {
		a.usage += ", or with -queue PATTERN for several queues"
	}
	if len(a.patterns) == 0 {
		return a, nil
	}
	if err := a.none("-queue takes neither a further queue nor IDs, so repeat the flag, and quote a * for the shell"); err != nil {
		return a, err
	}
	if slices.Contains(a.patterns, "") { // an unset shell variable
		return a, usageErrorf("-queue is empty; give it a name, or '*' for all queues")
	}
	for _, flag := range []string{"dead", "from", "allow-live"} {
		if cmd.IsSet(flag) {
			return a, usageErrorf("-%s applies to one queue; name that queue as an argument instead of with -queue", flag)
		}
	}
	return a, nil
}

// take returns the positional arguments. The first of names is required and the others are optional.
// A last name that ends in "..." allows any number of arguments.
func (a arguments) take(names ...string) ([]string, error) {
	many := strings.HasSuffix(names[len(names)-1], "...")
	switch {
	case len(a.values) == 0 || a.values[0] == "":
		return nil, usageErrorf("missing %s; usage: %s", strings.TrimSuffix(names[0], "..."), a.usage)
	case len(a.values) > len(names) && !many:
		return nil, usageErrorf("unexpected argument %q; usage: %s", a.values[len(names)], a.usage)
	}
	return a.values, nil
}

// none returns an error with the hint if there is a positional argument.
func (a arguments) none(hint string) error {
	if len(a.values) == 0 {
		return nil
	}
	return usageErrorf("unexpected argument %q; %s", a.values[0], hint)
}

// coversSeveral reports whether -queue selects the command's queues.
func (s *shell) coversSeveral() bool { return len(s.args.patterns) > 0 }

// deadNamesOf returns the flags that affect the meaning of a dead-letter queue's name.
func deadNamesOf(cmd *cli.Command) deadNames {
	return deadNames{from: cmd.String("from"), to: cmd.String("to"), allowLive: cmd.Bool("allow-live"), allowLoss: cmd.Bool("allow-loss")}
}
