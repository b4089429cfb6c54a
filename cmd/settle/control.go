package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/spelling"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file pauses and resumes queues in all processes. limits.go changes their limits.

// openControl returns the control table in -control-url, or else in -url. It does not connect.
func openControl(cmd *cli.Command) (_ *control.Control, end func(), err error) {
	db, end, err := openControlDatabase(cmd)
	if err != nil {
		return nil, nil, err
	}
	return newControl(cmd, &sqlBackend{db: db}), end, nil
}

func openControlDatabase(cmd *cli.Command) (_ *engine.Database, end func(), err error) {
	if err := misplacedURL(cmd.String("control-table")); err != nil {
		return nil, nil, err
	}
	kind, address, err := parseURL(cmp.Or(cmd.String("control-url"), cmd.String("url")))
	_, isBroker := brokerOf(kind)
	switch {
	case err != nil && cmd.String("control-url") != "":
		return nil, nil, usageErrorf("%s", strings.Replace(err.Error(), "-url", "-control-url", 1))
	case err != nil:
		return nil, nil, err
	case isBroker:
		return nil, nil, usageErrorf("pauses and limits are stored in a database; set SETTLE_CONTROL_URL or -control-url to the one that has the control table")
	}
	db, closeDB, err := openEngine(kind, address)
	if err != nil {
		return nil, nil, err
	}
	return db, func() { _ = closeDB() }, nil
}

// optionalControl is like openControl, but returns nil for a broker without -control-url.
func optionalControl(cmd *cli.Command) (_ *control.Control, end func(), err error) {
	if namesBroker(cmd) && cmd.String("control-url") == "" {
		return nil, func() {}, nil
	}
	return openControl(cmd)
}

// repeatedControlFlags is like [repeatedFlags], for the control table.
func repeatedControlFlags(cmd *cli.Command) (flags string) {
	if cmd.String("control-url") != os.Getenv("SETTLE_CONTROL_URL") {
		flags = " -control-url CONTROL_URL"
	}
	if table := cmd.String("control-table"); table != cmp.Or(os.Getenv("SETTLE_CONTROL_TABLE"), control.DefaultTable) {
		flags += " -control-table " + shellQuote(table)
	}
	return flags
}

func newControl(cmd *cli.Command, db control.DB) *control.Control {
	schema, table := splitName(controlTable(cmd))
	return control.New(db, control.Options{Schema: schema, Table: table, Logger: slog.New(slog.DiscardHandler)})
}

// controlledQueues returns the queues of the control table, and explains a missing table.
func controlledQueues(ctx context.Context, cmd *cli.Command, ctl *control.Control) ([]control.Queue, error) {
	all, err := ctl.Queues(ctx)
	if errors.Is(err, control.ErrNoTable) {
		err = missingControl(ctx, cmd)
	}
	return all, err
}

// withControl calls do with the control table and its queues. The context of do ends after
// requestTimeout.
func withControl(ctx context.Context, cmd *cli.Command, do func(context.Context, *control.Control, []control.Queue) error) error {
	ctl, end, err := openControl(cmd)
	if err != nil {
		return err
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	all, err := controlledQueues(ctx, cmd, ctl)
	if err != nil {
		return err
	}
	return do(ctx, ctl, all)
}

// withQueue calls do with the state of the queue that the command's argument names.
func (s *shell) withQueue(ctx context.Context, cmd *cli.Command, do func(context.Context, *control.Control, control.Queue) error) error {
	args, err := arguments(cmd, "QUEUE")
	if err != nil {
		return err
	}
	return withControl(ctx, cmd, func(ctx context.Context, ctl *control.Control, all []control.Queue) error {
		q, err := s.resolveWithWarning(ctx, cmd, all, args[0])
		if err != nil {
			return err
		}
		return do(ctx, ctl, q)
	})
}

// withQueues calls do for each queue that the arguments or -queue select. It checks all names first.
// Each call has its own requestTimeout.
func (s *shell) withQueues(ctx context.Context, cmd *cli.Command, do func(context.Context, *control.Control, control.Queue) error) error {
	if !coversSeveral(cmd) {
		args, err := arguments(cmd, "QUEUE...")
		if err != nil {
			return err
		}
		if slices.Contains(args, "") {
			return usageErrorf("an argument is empty; usage: %s", usage(cmd))
		}
	}
	return withControl(ctx, cmd, func(lookup context.Context, ctl *control.Control, all []control.Queue) error {
		queues, err := s.selectControlled(lookup, cmd, all)
		if err != nil {
			return err
		}
		for i, q := range queues {
			request, cancel := context.WithTimeout(ctx, requestTimeout)
			err := do(request, ctl, q)
			cancel()
			if err != nil && len(queues) > 1 {
				return fmt.Errorf("queue %q: %w; run the command again for the remaining %s", q.Name, err, count(len(queues)-i, "queue", "queues"))
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// selectControlled returns the queues that -queue selects, or else those of the arguments.
func (s *shell) selectControlled(ctx context.Context, cmd *cli.Command, all []control.Queue) (queues []control.Queue, err error) {
	if coversSeveral(cmd) {
		return s.controlQueues(ctx, cmd, all)
	}
	for _, name := range cmd.Args().Slice() {
		q, err := s.resolveWithWarning(ctx, cmd, all, name)
		if err != nil {
			return nil, err
		}
		queues = append(queues, q)
	}
	return queues, nil
}

// resolveWithWarning is like resolve, and warns of a name that no consumer has used.
func (s *shell) resolveWithWarning(ctx context.Context, cmd *cli.Command, all []control.Queue, name string) (control.Queue, error) {
	q, err := s.resolve(ctx, cmd, all, name)
	if err == nil && !q.Known {
		s.note("warning: no consumer has used the name %q, so it may be a typo; it takes effect only in a service that uses app.New or Runtime.Control", q.Name)
	}
	return q, err
}

// controlNames returns the control name of a queue in the command's table or subscription. unqualified
// is the name that a service stores without a schema, or in release 6133a07.
func controlNames(cmd *cli.Command, name string) (qualified, unqualified string) {
	place := settle.Place{Queue: name}
	kind, _, _ := parseURL(cmd.String("url"))
	broker, _ := brokerOf(kind)
	unqualified = name
	switch schema, table := splitName(queueTable(cmd)); {
	case placeholderAddresses[kind] != "":
		unqualified = table + "/" + name
		place.Schema = schema
		place.Queue = unqualified
	case broker.subscriptions:
		place.Broker = kind
		place.Subscription = cmd.String("subscription")
		unqualified += "/" + place.Subscription
	}
	return place.ControlName(), unqualified
}

// resolve finds a queue by its name in the control table, or by the name that the other commands take.
func (s *shell) resolve(ctx context.Context, cmd *cli.Command, all []control.Queue, name string) (control.Queue, error) {
	kind, _, _ := parseURL(cmd.String("url"))
	isTable := placeholderAddresses[kind] != ""
	qualified, unqualified := controlNames(cmd, name)
	name = triage.CurrentName(all, name, name)
	full := triage.CurrentName(all, qualified, unqualified)
	found := slices.DeleteFunc(slices.Clone(all), func(q control.Queue) bool { return q.Name != name && q.Name != full })
	if len(found) == 2 && found[0].Known != found[1].Known {
		found = slices.DeleteFunc(found, func(q control.Queue) bool { return !q.Known })
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 2:
		return control.Queue{}, usageErrorf("both %q and %q exist; write %[2]q for the second, or for the first set -url to its broker and -control-url to the database", name, full)
	case isTable && s.tableHas(ctx, cmd, name):
		return control.Queue{Name: full}, nil
	case isTable && (cmd.Bool("allow-unknown") || locate(ctx, cmd, name).flag != ""):
		return control.Queue{Name: name}, nil
	case cmd.Bool("allow-unknown"):
		return control.Queue{Name: full}, nil
	}
	var known []string
	for _, q := range all {
		known = append(known, q.Name)
	}
	hint := "no service with app.New or Runtime.Control has run yet"
	if known = spelling.Closest(full, known); len(known) > 0 {
		hint = "closest: " + line(strings.Join(known[:min(len(known), maxSuggestions)], ", "), 3*wide)
	}
	fix := "add -allow-unknown"
	if isTable && !strings.Contains(name, "/") {
		fix += fmt.Sprintf(", and write a table's queue in full, as %q", full)
	}
	return control.Queue{}, usageErrorf("no consumer has used the name %q, so it is probably a typo (%s); if the queue is new, %s", name, hint, fix)
}

// tableHas reports whether the queue table has rows of the named queue.
func (s *shell) tableHas(ctx context.Context, cmd *cli.Command, name string) bool {
	t, err := s.openDatabase(cmd, "")
	if err != nil {
		return false
	}
	defer t.close()
	b, err := t.browser(ctx)
	if err != nil {
		return false
	}
	queues, _ := b.Queues(ctx)
	return slices.ContainsFunc(queues, func(q sqlq.TableQueue) bool { return q.Name == name })
}

// pause is `settle pause`.
func (s *shell) pause(ctx context.Context, cmd *cli.Command) error {
	var until time.Time
	var err error
	switch {
	case cmd.IsSet("for") && cmd.IsSet("until"):
		return usageErrorf("-for and -until cannot be combined")
	case cmd.IsSet("for") && cmd.Duration("for") <= 0:
		return usageErrorf("invalid -for %v; write a positive duration, such as 30m", cmd.Duration("for"))
	case cmd.IsSet("until"):
		if until, err = time.Parse(time.RFC3339, cmd.String("until")); err != nil || !until.After(time.Now()) {
			return usageErrorf("invalid -until %q; write a future time in the form 2026-12-17T03:00:00Z, or use -for 2h", cmd.String("until"))
		}
	}
	return s.withQueues(ctx, cmd, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		if cmd.IsSet("for") {
			until = time.Now().Add(cmd.Duration("for"))
		}
		q.Paused = true
		q.PausedUntil = until
		return s.applyControl(cmd, q, "paused "+pauseText(q), func() error { return ctl.PauseUntil(ctx, control.Exactly(q.Name), until) })
	})
}

// resume is `settle resume`.
func (s *shell) resume(ctx context.Context, cmd *cli.Command) error {
	return s.withQueues(ctx, cmd, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		done := "resumed"
		if !q.Paused {
			done = "not paused"
		}
		q.Paused = false
		q.PausedUntil = time.Time{}
		return s.applyControl(cmd, q, done, func() error { return ctl.Resume(ctx, control.Exactly(q.Name)) })
	})
}

// applyControl makes a change unless this is a dry run, and prints it. q is the state after the change.
func (s *shell) applyControl(cmd *cli.Command, q control.Queue, done string, change func() error) error {
	value := controlJSON(q)
	prefix := ""
	if cmd.Bool("dry-run") {
		value["dry_run"] = true
		prefix = "dry run: "
	} else if err := change(); err != nil {
		return err
	}
	if cmd.Bool("json") {
		return s.printJSON(value)
	}
	_, err := fmt.Fprintf(s.out, "%s%s: %s\n", prefix, line(q.Name, 3*wide), printable(done))
	return err
}

// pauseText describes how long a queue is paused. It is empty if the queue is not.
func pauseText(q control.Queue) string {
	if !q.Paused {
		return ""
	}
	return "until " + cmp.Or(formatTime(q.PausedUntil), "resumed")
}
