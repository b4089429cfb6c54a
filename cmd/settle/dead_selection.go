package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/display"
	"github.com/settlemq/settle/internal/reason"
)

// deadSelection is a dead-letter queue and the filter that one command's flags and arguments set.
type deadSelection struct {
	dlq    string // its name in a command line
	origin string // the queue that -queue has selected; empty without that flag
	queue  deadletter.Queue
	filter deadletter.Filter
	given  givenFilters // for a confirmation
	all    bool         // the flags and arguments exclude nothing

	// byQueue has a selection for each queue of -queue. With that flag, this one has no dlq and no queue.
	byQueue []*deadSelection
}

// parts returns the selections that have a dead-letter queue.
func (c *deadSelection) parts() []*deadSelection {
	if c.queue == nil {
		return c.byQueue
	}
	return []*deadSelection{c}
}

// deadScope is what a command covers: the dead-letter queue in its argument, or those of -queue.
type deadScope struct {
	server
	deadSelection
	name string // for messages
}

// openDead returns the dead letters that a command selects. names are those of its arguments. The caller
// closes the result.
func (s *shell) openDead(ctx context.Context, cmd *cli.Command, changes bool, names ...string) (_ *deadScope, err error) {
	var args []string
	if !s.coversSeveral() {
		args, err = s.deadArgumentsOf(ctx, cmd, names...)
	}
	if err != nil {
		return nil, err
	}
	var ids []string
	if len(args) > 1 {
		ids = slices.Compact(slices.Sorted(slices.Values(args[1:])))
	}
	c, err := selectDead(cmd, ids)
	if err != nil {
		return nil, err
	}
	scope := &deadScope{deadSelection: *c}
	if scope.server, err = s.open(); err != nil {
		return nil, err
	}
	if s.coversSeveral() {
		err = s.addDeadOfQueues(ctx, cmd, scope, changes)
	} else {
		err = s.addArgument(ctx, cmd, scope, args[0])
	}
	if err != nil {
		scope.close()
		return nil, err
	}
	return scope, nil
}

// addArgument makes dlq the only part of the scope.
func (s *shell) addArgument(ctx context.Context, cmd *cli.Command, d *deadScope, dlq string) (err error) {
	if d.queue, err = s.deadQueue(ctx, d.server, cmd, dlq, d.filter.From); err != nil {
		return err
	}
	d.dlq = dlq
	d.name = d.queue.Name()
	d.all = d.all && (d.filter.From == "" || !d.recordsOrigin(dlq))
	return nil
}

// selectDead returns the filter from ids and the command's flags, without a queue.
func selectDead(cmd *cli.Command, ids []string) (*deadSelection, error) {
	c := &deadSelection{given: filtersOf(cmd), filter: deadletter.Filter{
		IDs: ids, From: cmd.String("from"), Type: cmd.String("type"), Key: cmd.String("key"), ID: cmd.String("id"), Text: cmd.String("text"),
		Argument: cmd.String("argument"),
	}}
	var err error
	if c.filter.Since, err = parseTimeFlag("since", cmd.String("since")); err != nil {
		return nil, err
	}
	if c.filter.Until, err = parseTimeFlag("until", cmd.String("until")); err != nil {
		return nil, err
	}
	cause := cmd.String("cause")
	id, err := parseCauseID(cmd, "settle dead list")
	if err != nil {
		return nil, err
	}
	c.filter.Cause = reason.Part(cause)
	c.filter.AllowExpired = id != ""
	if id != "" || strings.Contains(cause, reason.Gap) {
		c.filter.Only = func(l *deadletter.Letter) bool {
			return matchesPattern(l.Cause, cause) && (id == "" || reason.Has(l.Cause, id))
		}
	}
	c.all = ids == nil && !searches(cmd) && id == "" && c.filter.Cause == "" && c.filter.Since.IsZero() && c.filter.Until.IsZero()
	return c, nil
}

// flags repeats the selection for another command. Relative times become absolute, so that it selects
// the same messages later.
func (c *deadSelection) flags(cmd *cli.Command) (flags string) {
	for _, flag := range append([]string{"cause"}, searchNames...) {
		if value := cmd.String(flag); value != "" {
			flags += " -" + flag + " " + shellQuote(value)
		}
	}
	if since := c.filter.Since; !since.IsZero() {
		flags += " -since " + since.UTC().Format(time.RFC3339Nano)
	}
	if until := c.filter.Until; !until.IsZero() {
		flags += " -until " + until.UTC().Format(time.RFC3339Nano)
	}
	return flags
}

// matchesPattern reports whether cause contains the parts of pattern in order. Each reason.Gap in the
// pattern matches any text.
func matchesPattern(cause, pattern string) bool {
	for part := range strings.SplitSeq(pattern, reason.Gap) {
		_, after, found := strings.Cut(cause, part)
		if !found {
			return false
		}
		cause = after
	}
	return true
}

// deadQueue returns the dead-letter queue that a command names. from is the original queue, or empty.
func (s *shell) deadQueue(ctx context.Context, srv server, cmd *cli.Command, name, from string) (deadletter.Queue, error) {
	q, err := srv.dead(ctx, name, from)
	// Completed jobs would pass for live ones.
	if t, ok := srv.(*sqlBackend); ok && t.roleErr != nil && cmd.Bool("allow-live") {
		return nil, errUnknownRole
	}
	allowLoss := cmd.Bool("allow-loss") || s.confirmsNewTopic(ctx, srv, cmd)
	return &checkedQueue{Queue: q, server: srv, name: name, allowLive: cmd.Bool("allow-live"), allowLoss: allowLoss}, err
}

// confirmsNewTopic reports whether -allow-unknown accepts a Pulsar topic in -to that does not exist. That
// is the only risk of such a redrive, so it needs no second override.
func (s *shell) confirmsNewTopic(ctx context.Context, srv server, cmd *cli.Command) bool {
	p, isPulsar := srv.(*pulsarServer)
	to := cmd.String("to")
	if !isPulsar || to == "" || !s.allowUnknown {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	topics, err := p.queueNames(ctx, to)
	return err == nil && !slices.Contains(topics, to)
}

// checkedQueue applies -allow-live and -allow-loss, and explains their checks in the command's terms.
type checkedQueue struct {
	deadletter.Queue
	server    server
	name      string
	allowLive bool
	allowLoss bool
}

// CanEdit implements [deadletter.Editor].
func (q *checkedQueue) CanEdit() bool { return deadletter.CanEdit(q.Queue) }

// Walk implements [deadletter.Queue].
func (q *checkedQueue) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	query.AllowLive = q.allowLive
	query.AllowLoss = q.allowLoss
	if done := query.Done; done != nil {
		query.Done = func(l *deadletter.Letter, err error) { done(l, explainLoss(err)) }
	}
	if onRisk := query.OnRisk; onRisk != nil {
		query.OnRisk = func(l *deadletter.Letter, err error) { onRisk(l, explainLoss(err)) }
	}
	err := q.Queue.Walk(ctx, query, visit)
	if live, ok := errors.AsType[*deadletter.LiveQueueError](err); ok {
		suggestion := strings.TrimSuffix(q.name, ".retry") + deadSuffix
		if b, isBroker := q.server.(brokerServer); isBroker {
			p, _ := b.placeOf(q.name)
			suggestion = cmp.Or(findJobTopics(ctx, b, p, "").dead, suggestion)
		}
		return usageErrorf("%q is a live queue, not a dead-letter queue: %s; did you mean %q? Add -allow-live to treat its messages as dead letters", q.name, live.Reason, suggestion)
	}
	return explainLoss(err)
}

// explainLoss makes an error that matches deadletter.ErrMayLoseData name the command's override.
func explainLoss(err error) error {
	if !errors.Is(err, deadletter.ErrMayLoseData) {
		return err
	}
	text := display.WithOverride(err, "add -allow-loss")
	return usageErrorf("%s", strings.NewReplacer("Options.To", "-to", "Config.ManagementURL", "-management-url").Replace(text))
}
