package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// deadScope is what a command covers: the dead-letter queue in its argument, or those of -queue.
type deadScope struct {
	server
	selection
	names deadNames
	dlq   string // the argument; empty with -queue
	name  string // for messages
}

// openDead adds the queues and IDs of a command to its selection. argumentNames are those of its arguments.
// The caller closes the result.
func (s *shell) openDead(ctx context.Context, sel selection, names deadNames, argumentNames ...string) (_ *deadScope, err error) {
	d := &deadScope{selection: sel, names: names}
	if !s.coversSeveral() {
		args, err := s.deadArguments(ctx, &d.names, argumentNames...)
		if err != nil {
			return nil, err
		}
		d.dlq = args[0]
		d.IDs = args[1:]
		d.From = d.names.from
	}
	if d.server, err = s.open(); err != nil {
		return nil, err
	}
	if s.coversSeveral() {
		err = s.addTable(ctx, d)
	} else if d.DeadLetters, err = s.deadQueue(ctx, d.server, d.dlq, d.names); err == nil {
		d.name = d.DeadLetters.Name()
	}
	if err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// addTable selects the dead letters of the queues of -queue.
func (s *shell) addTable(ctx context.Context, d *deadScope) error {
	t, isDatabase := d.server.(*sqlBackend)
	if !isDatabase {
		return usageErrorf("-queue needs a queue table; on a broker, run the command once for each dead-letter queue")
	}
	b, err := t.browser(ctx)
	if err != nil {
		return err
	}
	in, err := s.selectInTable(ctx, t, b, true)
	if err != nil {
		return err
	}
	d.Table = in.tableOf(b)
	d.States = []sqlq.JobState{sqlq.JobDead}
	d.name = fmt.Sprintf("table %q", s.queueTable())
	return nil
}

// isWhole reports whether the flags and arguments exclude no dead letter.
func (d *deadScope) isWhole() bool {
	return len(d.IDs) == 0 && !d.searches() && d.CauseID == "" && reason.Part(d.Cause) == "" && d.Since.IsZero() && d.Until.IsZero() &&
		(d.From == "" || !d.recordsOrigin(d.dlq))
}

// deadQueues returns the dead-letter queues to list.
func (s *shell) deadQueues(ctx context.Context, d *deadScope) ([]action.DeadQueue, error) {
	if d.Table == nil {
		return []action.DeadQueue{{Queue: d.DeadLetters, Group: d.dlq}}, nil
	}
	queues, skipped, err := d.Table.DeadQueues(ctx)
	for _, skip := range skipped {
		s.note("group %q is not listed: %s; pass the group as the argument to list it", skip.Group, skip.Reason)
	}
	return queues, err
}

// repeated repeats the filters for another command. Relative times become absolute, so that it selects
// the same messages later.
func (d *deadScope) repeated() string {
	flags := d.flags("cause") + d.flags(searchNames...)
	if !d.Since.IsZero() {
		flags += " -since " + d.Since.UTC().Format(time.RFC3339Nano)
	}
	if !d.Until.IsZero() {
		flags += " -until " + d.Until.UTC().Format(time.RFC3339Nano)
	}
	return flags
}

// forgetSharedOrigin keeps a redrive of the group in the argument from inferring a queue from the group's name,
// if several queues share it.
func (s *shell) forgetSharedOrigin(ctx context.Context, d *deadScope) (err error) {
	if strings.HasSuffix(d.dlq, deadSuffix) && d.From == "" && len(s.knownGroups(ctx, d.server).Owners[d.dlq]) > 1 {
		names := d.names
		names.from = action.UnknownOrigin
		d.DeadLetters, err = s.deadQueue(ctx, d.server, d.dlq, names)
	}
	return err
}

// knownGroups returns what the control table knows about the groups of a queue table. It knows nothing about
// a broker, or after an error.
func (s *shell) knownGroups(ctx context.Context, srv server) (known action.Groups) {
	t, isDatabase := srv.(*sqlBackend)
	if !isDatabase || !t.loaded {
		return known
	}
	s.lookUp(ctx, func(ctx context.Context, ctl *control.Control) {
		known = triage.NewDirectory(ctl).Groups(ctx, engine.NewQueue(t.db, t.table))
	})
	return known
}

// deadQueue returns the dead-letter queue that a command names.
func (s *shell) deadQueue(ctx context.Context, srv server, name string, n deadNames) (deadletter.Queue, error) {
	q, err := srv.dead(ctx, name, n.from)
	// Completed jobs would pass for live ones.
	if t, ok := srv.(*sqlBackend); ok && t.roleErr != nil && n.allowLive {
		return nil, errUnknownRole
	}
	allowLoss := n.allowLoss || s.confirmsNewTopic(ctx, srv, n.to)
	return &checkedQueue{Queue: q, server: srv, name: name, allowLive: n.allowLive, allowLoss: allowLoss}, err
}

// confirmsNewTopic reports whether -allow-unknown accepts a Pulsar topic in -to that does not exist. That
// is the only risk of such a redrive, so it needs no second override.
func (s *shell) confirmsNewTopic(ctx context.Context, srv server, to string) bool {
	p, isPulsar := srv.(*pulsarServer)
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
