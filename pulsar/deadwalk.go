package pulsar

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file walks over the dead letters of a topic. The broker tells what a subscription has left by handing it out, and in no other way. So we
// consume it, Shared, one partition after the other. What stays is held unacknowledged, without its body, until the partition is done,
// and goes back with the end of the session, which counts nothing.

// deadWalk is one Walk.
type deadWalk struct {
	*deadLetters
	query *deadletter.Query
	visit func(*deadletter.Letter) deadletter.Action
	after letterID
	ids   []letterID // of query.IDs, in order
	shown int
	over  bool          // no other is to be shown
	alone map[mark]bool // whether there is such a subscription
}

// Walk implements [deadletter.Queue]. While it is under way another one in this process waits, so visit must not begin one.
func (q *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	w := &deadWalk{deadLetters: q, query: &query, visit: visit, alone: make(map[mark]bool)}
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
	done, err := q.broker.turn(ctx, topic+"\n"+q.subscription)
	if err != nil {
		return fmt.Errorf("%s: waiting for another dead-letter operation in this process: %w", q.Name(), err)
	}
	defer done()
	parts, err := q.parts(ctx, topic)
	for i := 0; i < len(parts) && err == nil && !w.over; i++ {
		if !w.skips(i) {
			err = w.walkPart(ctx, i, parts[i])
		}
	}
	if err != nil {
		return q.walkError(err)
	}
	return nil
}

// check returns the full name of the topic.
func (q *deadLetters) check() (string, error) {
	refuse := func(setting, reason, fix string) (string, error) {
		return "", &settle.ConfigError{Source: q.Name(), Setting: setting, Reason: reason, Fix: fix}
	}
	topic, reason := fullName(q.topic)
	switch {
	case q.broker == nil || q.broker.clientLog == nil:
		return refuse("Broker", "it is nil", "set it to the result of pulsar.New")
	case reason != "":
		return refuse("DeadLetter", fmt.Sprintf("invalid topic %q: %s", q.topic, reason), `use the form "persistent://tenant/namespace/name"`)
	case q.subscription == "":
		return refuse("DeadLetterSubscription", "it is empty", "name the subscription that retains the dead letters")
	}
	return topic, nil
}

// parts returns the names of the topic's partitions. It makes neither a topic nor a subscription.
func (q *deadLetters) parts(ctx context.Context, topic string) ([]string, error) {
	stored, err := q.broker.subscribed(ctx, topic, q.subscription)
	if err != nil {
		return nil, err
	}
	if !stored {
		return nil, &settle.ConfigError{
			Source: q.Name(), Setting: "DeadLetterSubscription", Reason: "there is no such subscription on the topic",
			Fix: "name the subscription that retains the dead letters; a service that dead-letters to the topic creates it at start",
		}
	}
	return q.broker.parts(ctx, topic)
}

// walkError says why a walk ended early.
func (q *deadLetters) walkError(err error) error {
	var config *settle.ConfigError
	switch {
	case errors.As(err, &config):
		return err
	case otherType(err):
		return &settle.ConfigError{
			Source: q.Name(), Setting: "DeadLetterSubscription", MayPass: true, Err: err,
			Reason: "the dead-letter subscription has a consumer of another type",
			Fix:    "stop that consumer for now, or change it to Shared",
		}
	}
	if config := classify(err, toConsume).config(q.Name(), "", err); config != nil {
		return config
	}
	return fmt.Errorf("%s: %w", q.Name(), err)
}

// turn waits until no other walk over the same letters is under way in this process: each would see a part of them.
func (b *Broker) turn(ctx context.Context, place string) (done func(), err error) {
	b.mu.Lock()
	if b.turns == nil {
		b.turns = make(map[string]chan struct{})
	}
	mine := b.turns[place]
	if mine == nil {
		mine = make(chan struct{}, 1)
		b.turns[place] = mine
	}
	b.mu.Unlock()
	select {
	case mine <- struct{}{}:
		return func() { <-mine }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// skips reports whether a partition has nothing that is asked for.
func (w *deadWalk) skips(part int) bool {
	return w.query.After != "" && part < w.after.part ||
		w.ids != nil && !slices.ContainsFunc(w.ids, func(id letterID) bool { return id.part == part })
}
