package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/internal/ops/spelling"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file pauses and resumes queues in all processes. limits.go changes their limits.

// openControl returns the control table in -control-url, or else in -url. It does not connect.
func (s *shell) openControl() (_ *control.Control, end func(), err error) {
	db, end, err := s.openControlDatabase()
	if err != nil {
		return nil, nil, err
	}
	return s.newControl(&sqlBackend{db: db}), end, nil
}

func (s *shell) openControlDatabase() (_ *engine.Database, end func(), err error) {
	kind, address, err := parseURL(cmp.Or(s.controlURL, s.url))
	_, isBroker := brokerOf(kind)
	switch {
	case err != nil && s.controlURL != "":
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
func (s *shell) optionalControl() (_ *control.Control, end func(), err error) {
	if s.namesBroker() && s.controlURL == "" {
		return nil, func() {}, nil
	}
	return s.openControl()
}

func (s *shell) newControl(db control.DB) *control.Control {
	schema, table := splitName(s.controlTable())
	return control.New(db, control.Options{Schema: schema, Table: table, Logger: slog.New(slog.DiscardHandler)})
}

// controlledQueues returns the queues of the control table, and explains a missing table.
func (s *shell) controlledQueues(ctx context.Context, ctl *control.Control) ([]control.Queue, error) {
	all, err := ctl.Queues(ctx)
	if errors.Is(err, control.ErrNoTable) {
		err = s.missingControl(ctx)
	}
	return all, err
}

// withControl calls do with the control table and its queues. The context of do ends after
// requestTimeout.
func (s *shell) withControl(ctx context.Context, do func(context.Context, *control.Control, []control.Queue) error) error {
	ctl, end, err := s.openControl()
	if err != nil {
		return err
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	all, err := s.controlledQueues(ctx, ctl)
	if err != nil {
		return err
	}
	return do(ctx, ctl, all)
}

// withQueue calls do with the state of the queue that the command's argument names.
func (s *shell) withQueue(ctx context.Context, do func(context.Context, *control.Control, control.Queue) error) error {
	args, err := s.args.take("QUEUE")
	if err != nil {
		return err
	}
	return s.withControl(ctx, func(ctx context.Context, ctl *control.Control, all []control.Queue) error {
		q, err := s.resolveWithWarning(ctx, all, args[0])
		if err != nil {
			return err
		}
		return do(ctx, ctl, q)
	})
}

// withQueues calls do for each queue that the arguments or -queue select. It checks all names first.
// Each call has its own requestTimeout.
func (s *shell) withQueues(ctx context.Context, do func(context.Context, *control.Control, control.Queue) error) error {
	if !s.coversSeveral() {
		args, err := s.args.take("QUEUE...")
		if err != nil {
			return err
		}
		if slices.Contains(args, "") {
			return usageErrorf("an argument is empty; usage: %s", s.args.usage)
		}
	}
	return s.withControl(ctx, func(lookup context.Context, ctl *control.Control, all []control.Queue) error {
		queues, err := s.selectControlled(lookup, all)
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
func (s *shell) selectControlled(ctx context.Context, all []control.Queue) (queues []control.Queue, err error) {
	if s.coversSeveral() {
		return s.controlQueues(ctx, all)
	}
	for _, name := range s.args.values {
		q, err := s.resolveWithWarning(ctx, all, name)
		if err != nil {
			return nil, err
		}
		queues = append(queues, q)
	}
	return queues, nil
}

// controlQueues returns the queues of the control table that -queue selects, sorted by name. A
// pattern matches the plain names in the command's table or subscription, or else control names.
func (s *shell) controlQueues(ctx context.Context, all []control.Queue) ([]control.Queue, error) {
	var names []string
	for _, q := range all {
		names = append(names, q.Name)
	}
	var selected []control.Queue
	for _, pattern := range s.args.patterns {
		if !strings.Contains(pattern, wildcard) {
			q, err := s.resolveWithWarning(ctx, all, pattern)
			if err != nil {
				return nil, err
			}
			selected = append(selected, q)
			continue
		}
		qualified, unqualified := s.controlNames(pattern)
		found := matching(names, qualified, unqualified)
		if len(found) == 0 {
			found = slices.DeleteFunc(matching(names, pattern), func(name string) bool {
				return strings.Contains(name, "/") && !strings.Contains(pattern, "/") // j* must not select jobs/emails
			})
		}
		if len(found) == 0 {
			return nil, usageErrorf("-queue %q matches no queue that a consumer has used; settle limits lists them", pattern)
		}
		for _, q := range all {
			if slices.Contains(found, q.Name) {
				selected = append(selected, q)
			}
		}
	}
	slices.SortFunc(selected, func(a, b control.Queue) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(selected, func(a, b control.Queue) bool { return a.Name == b.Name }), nil
}

// matching returns the names that match the first of the patterns that matches any.
func matching(names []string, patterns ...string) []string {
	for _, pattern := range patterns {
		found := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !action.Matches(pattern, name) })
		if len(found) > 0 {
			return found
		}
	}
	return nil
}

// resolveWithWarning is like resolve, and warns of a name that no consumer has used.
func (s *shell) resolveWithWarning(ctx context.Context, all []control.Queue, name string) (control.Queue, error) {
	q, err := s.resolve(ctx, all, name)
	if err == nil && !q.Known {
		s.note("warning: no consumer has used the name %q, so it may be a typo; it takes effect only in a service that uses app.New or Runtime.Control", q.Name)
	}
	return q, err
}

// controlNames returns the control name of a queue in the command's table or subscription. unqualified
// is the name that a service stores without a schema.
func (s *shell) controlNames(name string) (qualified, unqualified string) {
	place := settle.Place{Queue: name}
	kind, _, _ := parseURL(s.url)
	broker, _ := brokerOf(kind)
	unqualified = name
	switch schema, table := splitName(s.queueTable()); {
	case placeholderAddresses[kind] != "":
		unqualified = table + "/" + name
		place.Schema = schema
		place.Queue = unqualified
	case broker.subscriptions:
		place.Broker = kind
		place.Subscription = s.subscription
		unqualified += "/" + place.Subscription
	}
	return place.ControlName(), unqualified
}

// resolve finds a queue by its name in the control table, or by the name that the other commands take.
func (s *shell) resolve(ctx context.Context, all []control.Queue, name string) (control.Queue, error) {
	kind, _, _ := parseURL(s.url)
	isTable := placeholderAddresses[kind] != ""
	full, unqualified := s.controlNames(name)
	if isTable {
		full = controlname.Current(all, full, unqualified)
	}
	found := slices.DeleteFunc(slices.Clone(all), func(q control.Queue) bool { return q.Name != name && q.Name != full })
	if len(found) == 2 && found[0].Known != found[1].Known {
		found = slices.DeleteFunc(found, func(q control.Queue) bool { return !q.Known })
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 2:
		return control.Queue{}, usageErrorf("both %q and %q exist; write %s for the second, or for the first set -url to its broker and -control-url to the database", name, full, shellQuote(full))
	case isTable && s.tableHas(ctx, name):
		return control.Queue{Name: full}, nil
	case isTable && (s.allowUnknown || s.locate(ctx, name).flag != ""):
		return control.Queue{Name: name}, nil
	case s.allowUnknown:
		return control.Queue{Name: full}, nil
	}
	var known []string
	for _, q := range all {
		known = append(known, q.Name)
	}
	hint := "no service with app.New or Runtime.Control has run yet"
	if known = spelling.Closest(full, known); len(known) > 0 {
		hint = "closest: " + choices(known[:min(len(known), maxSuggestions)])
	}
	fix := "add -allow-unknown"
	if isTable && !strings.Contains(name, "/") {
		fix += ", and write a table's queue in full, as " + shellQuote(full)
	}
	return control.Queue{}, usageErrorf("no consumer has used the name %q, so it is probably a typo (%s); if the queue is new, %s", name, hint, fix)
}

// tableHas reports whether the queue table has rows of the named queue.
func (s *shell) tableHas(ctx context.Context, name string) bool {
	t, err := s.openDatabase("")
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
	key, err := keyPauseOf(cmd)
	if err != nil {
		return err
	}
	duration, until, err := pauseEndOf(cmd)
	if err != nil {
		return err
	}
	if key.Key != "" {
		key.Until = until
		return s.pauseKey(ctx, key, duration)
	}
	return s.withQueues(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		if duration > 0 {
			until = time.Now().Add(duration)
		}
		q.Paused = true
		q.PausedUntil = until
		return s.applyControl(q, "paused "+pauseText(q), func() error { return ctl.ReplacePause(ctx, control.Exactly(q.Name), until) })
	})
}

// pauseEndOf returns -for and -until. At most one is not zero.
func pauseEndOf(cmd *cli.Command) (duration time.Duration, until time.Time, err error) {
	switch duration = cmd.Duration("for"); {
	case cmd.IsSet("for") && cmd.IsSet("until"):
		err = usageErrorf("-for and -until cannot be combined")
	case cmd.IsSet("for") && duration <= 0:
		err = usageErrorf("invalid -for %v; write a positive duration, such as 30m", duration)
	case cmd.IsSet("until"):
		if until, err = time.Parse(time.RFC3339, cmd.String("until")); err != nil || !until.After(time.Now()) {
			err = usageErrorf("invalid -until %q; write a future time in the form 2026-12-17T03:00:00Z, or use -for 2h", cmd.String("until"))
		}
	}
	return duration, until, err
}

// resume is `settle resume`.
func (s *shell) resume(ctx context.Context, cmd *cli.Command) error {
	switch key, err := keyPauseOf(cmd); {
	case err != nil:
		return err
	case key.Key != "":
		return s.resumeKey(ctx, key)
	}
	return s.withQueues(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		done := "resumed"
		if !q.Paused {
			done = "not paused"
		}
		if values := keyPausesText(q); values != "" {
			done += "; still paused: " + values + ", which settle limits lists"
		}
		q.Paused = false
		q.PausedUntil = time.Time{}
		return s.applyControl(q, done, func() error { return ctl.Resume(ctx, control.Exactly(q.Name)) })
	})
}

// applyControl makes a change unless this is a dry run, and prints it. q is the state after the change.
func (s *shell) applyControl(q control.Queue, done string, change func() error) error {
	value := controlJSON(q)
	prefix := ""
	if s.dryRun {
		value["dry_run"] = true
		prefix = "dry run: "
	} else if err := change(); err != nil {
		return err
	}
	if s.json {
		return s.printJSON(value)
	}
	_, err := fmt.Fprintf(s.out, "%s%s: %s\n", prefix, shownName(q.Name), printable(done))
	return err
}

// pauseText describes how long a queue is paused. It is empty if the queue is not.
func pauseText(q control.Queue) string {
	if !q.Paused {
		return ""
	}
	return untilText(q.PausedUntil)
}

func untilText(end time.Time) string { return "until " + cmp.Or(formatTime(end), "resumed") }
