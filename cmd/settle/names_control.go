package main

import (
	"cmp"
	"context"
	"io"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backlog"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq/control"
)

// This file translates the control names that `settle status` prints, such as jobs/emails, into a
// queue and the flag that selects its table or subscription. A queue that has the literal name wins.

// lookupTimeout limits a read of the control table by a command that also works without it.
const lookupTimeout = 3 * time.Second

// location is the meaning of a queue's name.
type location struct {
	queues      []string      // several for a subscription to several topics; none for a pattern
	flag, value string        // -table or -subscription; empty if the name implies neither
	deadLetter  string        // empty unless the name was translated
	unrecorded  *settle.Place // the queue on a broker, if deadLetter is only assumed
}

// locate translates a name. After any failure it keeps the name, and the command reports the cause.
func locate(ctx context.Context, cmd *cli.Command, name string) location {
	literal := location{queues: []string{name}}
	srv, err := (&shell{errs: io.Discard}).open(cmd)
	if err != nil {
		return literal
	}
	defer srv.close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var found *location
	switch srv := srv.(type) {
	case brokerServer:
		found = locateOnBroker(ctx, cmd, srv, name)
	case *sqlBackend:
		found = locateInDatabase(ctx, cmd, srv, name)
	}
	return *cmp.Or(found, &literal)
}

// lookUp calls read with the control table, unless there is none.
func lookUp(ctx context.Context, cmd *cli.Command, read func(context.Context, *control.Control)) {
	ctl, end, err := openControl(cmd)
	if err != nil {
		return
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	read(ctx, ctl)
}

// recordedSource returns what the control table knows about a name, or else the parsed place.
func recordedSource(ctx context.Context, cmd *cli.Command, name string, parsed settle.Place) control.Source {
	found := control.Source{Place: parsed}
	lookUp(ctx, cmd, func(ctx context.Context, ctl *control.Control) {
		sources, _ := ctl.Sources(ctx)
		for _, s := range sources {
			if s.Place.ControlName() == name && s.Place.Broker == parsed.Broker {
				found = s
			}
		}
	})
	return found
}

func locateOnBroker(ctx context.Context, cmd *cli.Command, b brokerServer, name string) *location {
	parsed, _ := b.placeOf(name)
	source := recordedSource(ctx, cmd, name, parsed)
	p := source.Place
	l := &location{queues: topicsOf(p), flag: "subscription", value: p.Subscription}
	switch {
	case p.Queue == name:
		l.queues = []string{name}
		l.value = cmp.Or(parsed.Subscription, p.Subscription)
		return l
	case p.Broker == kindPulsar && cmd.Bool("allow-unknown") && parsed.Queue == name:
		return nil // it may be a new topic
	case parsed.Queue == name && mayExist(ctx, b, settle.Place{Queue: name, Subscription: p.Subscription}):
		return nil
	case p.Broker == kindPulsar && parsed.Queue != name && isMissing(ctx, b, p):
		return nil // it is a malformed topic, and publishing must not create its first part
	}
	l.deadLetter = cmp.Or(source.DeadLetter, l.queues[0]+deadSuffix)
	if source.DeadLetter == "" {
		l.unrecorded = &p
	}
	if isPattern(p) {
		l.queues = nil
	}
	return l
}

// mayExist reports whether the broker has the queue or topic of p, or does not answer.
func mayExist(ctx context.Context, b brokerServer, p settle.Place) bool {
	if l, ok := b.(lister); ok {
		names, err := l.queueNames(ctx, p.Queue)
		return err != nil || slices.Contains(names, p.Queue)
	}
	return !isMissing(ctx, b, p)
}

func isMissing(ctx context.Context, b brokerServer, p settle.Place) bool {
	_, details, _ := backlog.Read(ctx, b.source(p), "")
	return details.Missing
}

func locateInDatabase(ctx context.Context, cmd *cli.Command, t *sqlBackend, name string) *location {
	if cmd.Bool("allow-unknown") || strings.HasPrefix(name, outboxPrefix) || strings.HasPrefix(name, tablePrefix) {
		return nil
	}
	// A plain name means a table without groups only if the default table is unusable.
	if !strings.ContainsAny(name, "/:") && (cmd.IsSet("table") || !isRejection(t.loadColumns(ctx))) {
		return nil
	}
	var known []control.Queue
	lookUp(ctx, cmd, func(ctx context.Context, ctl *control.Control) { known, _ = ctl.Queues(ctx) })
	if _, isLiteral := t.findQueue(ctx, name, known); isLiteral {
		return nil
	}
	parsed := settle.Place{Broker: t.db.Dialect.Name(), Queue: name}
	if schema, rest, ok := strings.Cut(name, ":"); ok && !strings.Contains(schema, "/") {
		parsed.Schema, _ = url.PathUnescape(schema)
		parsed.Queue = rest
	}
	source := recordedSource(ctx, cmd, name, parsed)
	tableName, group, _ := strings.Cut(source.Place.Queue, "/")
	queue := cmp.Or(group, tableName)
	if schema := cmp.Or(source.Place.Schema, t.table.Schema); schema != "" {
		tableName = schema + "." + tableName
	}
	if t.scope.apply(tableName, defaultTable) != tableName { // it lacks the prefix, so it is another service's
		return nil
	}
	table, _ := namedTable(tableName, t.columnNames) // open has validated the columns
	other := &sqlBackend{db: t.db, table: table, columnNames: t.columnNames}
	dead, exists := other.findQueue(ctx, queue, known)
	if !exists && source.Place.Control == "" || group == "" && other.table.Group != "" {
		return nil
	}
	dead = cmp.Or(source.DeadLetter, dead, strings.TrimSuffix(queue, deadSuffix)+deadSuffix)
	return &location{queues: []string{queue}, flag: "table", value: tableName, deadLetter: dead}
}

// findQueue reports whether a queue of the table has rows or a known consumer. It also returns its
// dead-letter queue if that has rows.
func (t *sqlBackend) findQueue(ctx context.Context, name string, known []control.Queue) (deadLetter string, exists bool) {
	b, err := t.browser(ctx)
	if err != nil {
		return "", false
	}
	queues, _ := b.Queues(ctx)
	base := strings.TrimSuffix(name, deadSuffix)
	for _, q := range queues {
		if cmp.Or(q.Name, t.table.Name) == base || q.Name == name {
			return q.DeadLetter, true
		}
	}
	q, err := t.queue(ctx, base)
	if err != nil {
		return "", false
	}
	stored := triage.CurrentName(known, control.NameOf(q), q.Place().Queue)
	return "", slices.ContainsFunc(known, func(q control.Queue) bool { return q.Known && q.Name == stored })
}

// apply sets the flag that selects the table or the subscription.
func (l location) apply(cmd *cli.Command) error {
	if !l.changes(cmd) {
		return nil
	}
	return cmd.Set(l.flag, l.value)
}

func (l location) changes(cmd *cli.Command) bool {
	return l.value != "" && l.value != cmd.String(l.flag)
}

// isDeadLetter reports whether the location's only queue has the name of a dead-letter queue.
func (l location) isDeadLetter() bool {
	if len(l.queues) != 1 {
		return false
	}
	onPulsar := l.unrecorded != nil && l.unrecorded.Broker == kindPulsar
	return strings.HasSuffix(l.queues[0], deadSuffix) || onPulsar && strings.HasSuffix(l.queues[0], l.value+"-dead")
}

// single returns the only queue of the location that name has.
func (l location) single(name string) (string, error) {
	if len(l.queues) != 1 {
		return "", usageErrorf("%q has several topics; name one of them, as in TOPIC/%s", name, l.value)
	}
	return l.queues[0], nil
}

// queueArguments is like [arguments], and translates the names of queues. If the first of names is DLQ,
// a control name stands for the queue's dead-letter queue.
func (s *shell) queueArguments(ctx context.Context, cmd *cli.Command, names ...string) ([]string, error) {
	args, err := arguments(cmd, names...)
	if err != nil {
		return nil, err
	}
	n := 1
	many := strings.HasSuffix(names[0], "...")
	if many {
		n = len(args)
	}
	var queues []string
	for _, name := range args[:n] {
		l := locate(ctx, cmd, name)
		if l.flag == "subscription" && cmd.String(l.flag) != "" && l.changes(cmd) {
			return nil, usageErrorf("%q does not belong to the subscription %q; name only one subscription", name, cmd.String(l.flag))
		}
		if names[0] == "DLQ" {
			err = s.useDeadLetters(ctx, cmd, &l, name)
		}
		if err == nil && !many {
			_, err = l.single(name)
		}
		if err := cmp.Or(err, l.apply(cmd)); err != nil {
			return nil, err
		}
		queues = append(queues, l.queues...)
	}
	if names[0] == "DLQ" && !strings.HasPrefix(args[0], outboxPrefix) {
		err = cmp.Or(translateFlag(ctx, cmd, "from"), translateFlag(ctx, cmd, "to"))
	}
	return append(queues, args[n:]...), err
}

// useDeadLetters replaces the queue of a translated name with its dead-letter queue.
func (s *shell) useDeadLetters(ctx context.Context, cmd *cli.Command, l *location, name string) error {
	if l.deadLetter == "" || l.isDeadLetter() {
		return nil
	}
	if l.unrecorded != nil {
		srv, err := (&shell{errs: io.Discard}).open(cmd)
		if err != nil {
			return err
		}
		defer srv.close()
		jobs := findJobTopics(ctx, srv.(brokerServer), *l.unrecorded, "")
		s.warnAmbiguity(jobs)
		l.deadLetter = cmp.Or(jobs.dead, l.deadLetter)
	}
	switch {
	case cmd.Bool("allow-live"):
		return usageErrorf("with -allow-live, %q could mean the queue or its dead letters; write %q or %q", name, strings.Join(l.queues, ","), l.deadLetter)
	case cmd.Name == "delete" && cmd.Bool("yes") && l.flag != "table":
		return usageErrorf("other queues may share the dead-letter queue of %q; with -yes, write its own name, %q", name, l.deadLetter)
	}
	s.note("using the dead-letter queue %q", l.deadLetter)
	l.queues = []string{l.deadLetter}
	return nil
}

// translateFlag translates the name of a queue in a flag.
func translateFlag(ctx context.Context, cmd *cli.Command, flag string) error {
	name := cmd.String(flag)
	if name == "" {
		return nil
	}
	l := locate(ctx, cmd, name)
	if l.flag == "table" && l.changes(cmd) {
		return usageErrorf("-%s %q is in another table than the dead letters; name a queue of table %q", flag, name, queueTable(cmd))
	}
	queue, err := l.single(name)
	if err != nil {
		return err
	}
	kind, _, _ := parseURL(cmd.String("url"))
	if kind == kindPulsar && queue != name { // dead letters record the full name of their origin
		queue = fullTopic(queue)
	}
	return cmd.Set(flag, queue)
}
