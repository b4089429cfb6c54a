package main

import (
	"cmp"
	"context"
	"io"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/controlname"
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
func (s *shell) locate(ctx context.Context, name string) location {
	literal := location{queues: []string{name}}
	srv, err := s.connect(io.Discard)
	if err != nil {
		return literal
	}
	defer srv.close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var found *location
	switch srv := srv.(type) {
	case brokerServer:
		found = s.locateOnBroker(ctx, srv, name)
	case *sqlBackend:
		found = s.locateInDatabase(ctx, srv, name)
	}
	return *cmp.Or(found, &literal)
}

// lookUp calls read with the control table, unless there is none.
func (s *shell) lookUp(ctx context.Context, read func(context.Context, *control.Control)) {
	ctl, end, err := s.openControl()
	if err != nil {
		return
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	read(ctx, ctl)
}

// recordedSource returns what the control table knows about a name, or else the parsed place.
func (s *shell) recordedSource(ctx context.Context, name string, parsed settle.Place) control.Source {
	found := control.Source{Place: parsed}
	s.lookUp(ctx, func(ctx context.Context, ctl *control.Control) {
		sources, _ := ctl.Sources(ctx)
		for _, s := range sources {
			if s.Place.ControlName() == name && s.Place.Broker == parsed.Broker {
				found = s
			}
		}
	})
	return found
}

func (s *shell) locateOnBroker(ctx context.Context, b brokerServer, name string) *location {
	parsed, _ := b.placeOf(name)
	source := s.recordedSource(ctx, name, parsed)
	p := source.Place
	l := &location{queues: topicsOf(p), flag: "subscription", value: p.Subscription}
	switch {
	case p.Queue == name:
		l.queues = []string{name}
		l.value = cmp.Or(parsed.Subscription, p.Subscription)
		return l
	case p.Broker == kindPulsar && s.allowUnknown && parsed.Queue == name:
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
	_, details, _ := backend.ReadDepth(ctx, b.source(p), "")
	return details.Missing
}

func (s *shell) locateInDatabase(ctx context.Context, t *sqlBackend, name string) *location {
	if s.allowUnknown || strings.HasPrefix(name, outboxPrefix) || strings.HasPrefix(name, tableprefix.DeadLetter) {
		return nil
	}
	// A plain name means a table without groups only if the default table is unusable.
	if !strings.ContainsAny(name, "/:") && (s.namesTable || !isRejection(t.loadColumns(ctx))) {
		return nil
	}
	var known []control.Queue
	s.lookUp(ctx, func(ctx context.Context, ctl *control.Control) { known, _ = ctl.Queues(ctx) })
	if _, isLiteral := t.findQueue(ctx, name, known); isLiteral {
		return nil
	}
	parsed := settle.Place{Broker: t.db.Dialect.Name(), Queue: name}
	if schema, rest, ok := strings.Cut(name, ":"); ok && !strings.Contains(schema, "/") {
		parsed.Schema, _ = url.PathUnescape(schema)
		parsed.Queue = rest
	}
	source := s.recordedSource(ctx, name, parsed)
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
	stored := controlname.Current(known, control.NameOf(q), q.Place().Queue)
	return "", slices.ContainsFunc(known, func(q control.Queue) bool { return q.Known && q.Name == stored })
}

// at returns the target with the table or the subscription of a location.
func (g target) at(l location) target {
	switch {
	case !g.moves(l):
	case l.flag == "table":
		g.table = l.value
		g.namesTable = true
	default:
		g.subscription = l.value
	}
	return g
}

// moves reports whether a location is in another table or subscription than the target.
func (g target) moves(l location) bool {
	if l.flag == "table" {
		return l.value != g.table
	}
	return l.value != "" && l.value != g.subscription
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
		return "", usageErrorf("%q has several topics; name one of them, as in TOPIC/%s", name, shellQuote(l.value))
	}
	return l.queues[0], nil
}

// queueArguments is like [arguments.take], and translates the names of queues. It moves the target to
// their table or subscription.
func (s *shell) queueArguments(ctx context.Context, names ...string) ([]string, error) {
	args, err := s.args.take(names...)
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
		l := s.locate(ctx, name)
		if !many {
			_, err = l.single(name)
		}
		if err := cmp.Or(s.moveTo(l, name), err); err != nil {
			return nil, err
		}
		queues = append(queues, l.queues...)
	}
	return append(queues, args[n:]...), nil
}

// moveTo moves the target to the location of name.
func (s *shell) moveTo(l location, name string) error {
	if l.flag == "subscription" && s.subscription != "" && s.moves(l) {
		return usageErrorf("%q does not belong to the subscription %q; name only one subscription", name, s.subscription)
	}
	s.target = s.at(l)
	return nil
}

// deadNames are the queues of -from and -to, and the overrides for opening a dead-letter queue.
type deadNames struct {
	from, to             string
	allowLive, allowLoss bool
}

// deadArguments is like queueArguments if the first argument is a dead-letter queue. A control name
// stands for the queue's dead-letter queue. It also translates the names in n.
func (s *shell) deadArguments(ctx context.Context, n *deadNames, names ...string) ([]string, error) {
	args, err := s.args.take(names...)
	if err != nil {
		return nil, err
	}
	name := args[0]
	l := s.locate(ctx, name)
	if err := s.moveTo(l, name); err != nil {
		return nil, err
	}
	if err := s.useDeadLetters(ctx, &l, name, n.allowLive); err != nil {
		return nil, err
	}
	dlq, err := l.single(name)
	if err == nil && !strings.HasPrefix(name, outboxPrefix) {
		err = cmp.Or(s.translate(ctx, "from", &n.from), s.translate(ctx, "to", &n.to))
	}
	return append([]string{dlq}, args[1:]...), err
}

// useDeadLetters replaces the queue of a translated name with its dead-letter queue.
func (s *shell) useDeadLetters(ctx context.Context, l *location, name string, allowLive bool) error {
	if l.deadLetter == "" || l.isDeadLetter() {
		return nil
	}
	if l.unrecorded != nil {
		srv, err := s.connect(io.Discard)
		if err != nil {
			return err
		}
		defer srv.close()
		jobs := findJobTopics(ctx, srv.(brokerServer), *l.unrecorded, "")
		s.warnAmbiguity(jobs)
		l.deadLetter = cmp.Or(jobs.dead, l.deadLetter)
	}
	switch {
	case allowLive:
		return usageErrorf("with -allow-live, %q could mean the queue or its dead letters; write %s or %s", name, choices(l.queues), shellQuote(l.deadLetter))
	case s.verb == "delete" && s.yes && l.flag != "table":
		return usageErrorf("other queues may share the dead-letter queue of %q; with -yes, write its own name, %s", name, shellQuote(l.deadLetter))
	}
	s.note("using the dead-letter queue %q", l.deadLetter)
	l.queues = []string{l.deadLetter}
	return nil
}

// translate translates the name of a queue in the value of a flag.
func (s *shell) translate(ctx context.Context, flag string, value *string) error {
	name := *value
	if name == "" {
		return nil
	}
	l := s.locate(ctx, name)
	if l.flag == "table" && s.moves(l) {
		return usageErrorf("-%s %q is in another table than the dead letters; name a queue of table %q", flag, name, s.queueTable())
	}
	queue, err := l.single(name)
	if err != nil {
		return err
	}
	kind, _, _ := parseURL(s.url)
	if kind == kindPulsar && queue != name { // dead letters record the full name of their origin
		queue = fullTopic(queue)
	}
	*value = queue
	return nil
}
