package pulsar

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file walks over the dead letters of a topic. The broker reveals a subscription's backlog only
// by delivering it, so a walk consumes the subscription, preferably as Shared, one partition at a
// time. Kept messages stay unacknowledged, without their bodies, until the partition is done. Closing
// the session then returns them to the broker without counting an attempt.

// deadWalk is the state of one Walk call, shared by its passes over the partitions.
type deadWalk struct {
	*deadLetters
	query    *deadletter.Query
	visit    func(*deadletter.Letter) deadletter.Action
	after    letterID
	ids      []letterID // query.IDs, parsed and sorted
	visited  int
	changes  bool              // the walk redrives or deletes, or is a dry run of that
	stopped  bool              // visit stopped the walk, or the limit is reached
	answers  map[question]bool // what is known of the destinations
	missed   int               // entries of the backlog that were not examined
	batchErr error             // why the rest of a partly removed batch was not republished
}

// Walk implements [deadletter.Queue]. Walks over the same queue in this process run one at a time, so
// visit must not start another.
func (q *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	w := &deadWalk{deadLetters: q, query: &query, visit: visit, changes: query.Done != nil, answers: make(map[question]bool)}
	if query.Newest {
		return fmt.Errorf("%s: Pulsar can only list oldest first: %w", q.Name(), errors.ErrUnsupported)
	}
	ok := true
	if w.after, ok = parseLetterID(query.After); !ok && query.After != "" {
		return fmt.Errorf("%s: dead letter %q: %w", q.Name(), query.After, deadletter.ErrNotFound)
	}
	for _, text := range query.IDs {
		if id, ok := parseLetterID(text); ok {
			w.ids = append(w.ids, id)
		}
	}
	if query.IDs != nil && len(w.ids) == 0 {
		return nil
	}
	slices.SortFunc(w.ids, func(a, b letterID) int {
		if a.before(b) {
			return -1
		}
		return 1
	})
	topic, err := q.check()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(q.broker.ctx, func() { cancel(closedError()) })()
	done, err := q.broker.lockWalk(ctx, topic+"\n"+q.subscription)
	if err != nil {
		return fmt.Errorf("%s: waiting for another dead-letter operation in this process: %w", q.Name(), err)
	}
	defer done()
	parts, err := q.parts(ctx, topic)
	for i := 0; i < len(parts) && err == nil && !w.stopped; i++ {
		if part := parts[i]; !w.skips(part.number) {
			err = w.walkPart(ctx, part.number, part.topic)
		}
	}
	if err != nil {
		return q.walkError(err)
	}
	return w.incomplete()
}

// incomplete returns an error if a redrive or a deletion may have left selected dead letters behind.
func (w *deadWalk) incomplete() error {
	switch {
	case w.batchErr != nil:
		return fmt.Errorf("%s: a producer batch was only partly removed, so its removed dead letters may be listed again: %w", w.Name(), w.batchErr)
	case w.missed > 0 && w.changes && !w.stopped:
		return fmt.Errorf("%s: incomplete: %d entries were not examined, because another consumer holds them or they are delayed or unreadable; "+
			"stop the subscription's other consumers and try again", w.Name(), w.missed)
	}
	return nil
}

// check validates the settings and returns the full name of the topic.
func (q *deadLetters) check() (string, error) {
	invalid := func(setting, reason, fix string) (string, error) {
		return "", &settle.ConfigError{Source: q.Name(), Setting: setting, Reason: reason, Fix: fix}
	}
	topic, reason := fullName(q.topic)
	switch {
	case q.broker == nil || q.broker.clientLog == nil:
		return invalid("Broker", "it is nil", "set it to the result of pulsar.New")
	case reason != "":
		return invalid("DeadLetter", fmt.Sprintf("invalid topic %q: %s", q.topic, reason), `use the form "persistent://tenant/namespace/name"`)
	case q.subscription == "":
		return invalid("DeadLetterSubscription", "it is empty", "name the subscription that retains the dead letters")
	}
	return topic, nil
}

// parts returns the partitions that have the subscription. It creates no topic or subscription.
func (q *deadLetters) parts(ctx context.Context, topic string) ([]topicPart, error) {
	parts, err := q.broker.subscribedParts(ctx, topic, q.subscription)
	if err == nil && len(parts) == 0 {
		return nil, &settle.ConfigError{
			Source: q.Name(), Setting: "DeadLetterSubscription", Reason: "there is no such subscription on the topic",
			Fix: "name the subscription that retains the dead letters; a service that dead-letters to the topic creates it at start",
		}
	}
	return parts, err
}

// walkError converts the error that ended a walk, to a ConfigError where that applies.
func (q *deadLetters) walkError(err error) error {
	var config *settle.ConfigError
	switch {
	case errors.As(err, &config):
		return err
	case isTypeConflict(err):
		return &settle.ConfigError{
			Source: q.Name(), Setting: "DeadLetterSubscription", Transient: true, Err: err,
			Reason: "the dead-letter subscription has a consumer of another type",
			Fix:    "stop that consumer for now, or change it to Shared",
		}
	}
	if config := classify(err, permConsume).configError(q.Name(), "", err); config != nil {
		return config
	}
	return fmt.Errorf("%s: %w", q.Name(), err)
}

// lockWalk waits until no other walk over the same dead letters runs in this process. Concurrent walks
// would each see only a part of them.
func (b *Broker) lockWalk(ctx context.Context, queue string) (done func(), err error) {
	b.mu.Lock()
	if b.walkLocks == nil {
		b.walkLocks = make(map[string]chan struct{})
	}
	lock := b.walkLocks[queue]
	if lock == nil {
		lock = make(chan struct{}, 1)
		b.walkLocks[queue] = lock
	}
	b.mu.Unlock()
	select {
	case lock <- struct{}{}:
		return func() { <-lock }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// skips reports whether the query excludes a whole partition.
func (w *deadWalk) skips(part int) bool {
	return w.query.After != "" && part < w.after.part ||
		w.ids != nil && !slices.ContainsFunc(w.ids, func(id letterID) bool { return id.part == part })
}
