package pulsar

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Prepare creates Topic and the subscription on each of its partitions, unless they exist. Without a
// subscription, the broker would discard what is published before the first consumer has run. In an
// app, call the app's Prepare, which waits for an unavailable broker. No option affects the result.
//
// Creating the topic needs the produce permission. Without the consume permission, Prepare cannot check
// the subscription and logs a warning.
//
// A [*settle.ConfigError] names the setting or permission to fix. After any other error, call it again.
func (s *Subscription) Prepare(ctx context.Context, _ settle.Options) error {
	target, err := s.target()
	if err != nil {
		return err
	}
	return s.prepare(ctx, target)
}

func (s *Subscription) prepare(ctx context.Context, target *enqueueTarget) error {
	set := &settings{Subscription: s}
	if err := set.check(); err != nil {
		return err
	}
	for tries := 1; ; tries++ { // another process's check briefly uses the subscription's name
		err := s.tryPrepare(ctx, set, target)
		passing := errors.Is(err, errUnsent) || isNameInUse(err)
		if !passing || tries == typeTries || !ctxtime.Sleep(ctx, typePause) {
			return err
		}
	}
}

func (s *Subscription) tryPrepare(ctx context.Context, set *settings, target *enqueueTarget) error {
	topic := set.topics[0]
	err := s.subscribeParts(ctx, topic)
	if isDenied(err) || hasServerError(err, wire.TopicNotFound, "") {
		// A producer makes the broker create the topic, and shows that the role may at least enqueue.
		if err := target.connect(ctx, topic); err != nil {
			return set.openError(hook.SettingTopic, &permissionError{permProduce, err})
		}
		err = s.subscribeParts(ctx, topic)
	}
	switch {
	case isDenied(err) || isTopicFull(err):
		s.Broker.logger.Warn("pulsar: cannot check whether the subscription exists", "topic", topic, "subscription", s.SubscriptionName,
			"error", err, "hint", `jobs are lost unless it exists; create it with pulsar-admin topics create-subscription, or grant the role "consume"`)
	case err != nil:
		return set.openError("SubscriptionName", err)
	}
	target.prepared.Store(true)
	return nil
}

// resubscribe creates the subscription where it is missing. Each new producer calls it, because it may just
// have recreated a deleted topic. It tolerates the errors of which Prepare warns.
func (s *Subscription) resubscribe(ctx context.Context, topic string) error {
	err := s.subscribeParts(ctx, topic)
	if isNameInUse(err) {
		return errUnsent // the caller tries again
	}
	if isDenied(err) || isTopicFull(err) {
		return nil
	}
	return err
}

// connect creates the producer for a topic's full name.
func (t *enqueueTarget) connect(ctx context.Context, topic string) error {
	if err := t.publisher.init(); err != nil {
		return err
	}
	to, err := t.publisher.sender(topic)
	if err != nil {
		return err
	}
	_, err = to.ready(ctx)
	return err
}

func isDenied(err error) bool {
	return hasServerError(err, wire.AuthorizationError, "") || hasServerError(err, wire.NotAllowed, msgPermission)
}

// isNameInUse reports whether a non-durable subscription has the name, as during another process's check.
func isNameInUse(err error) bool { return hasServerError(err, wire.NotAllowed, msgNonDurableExists) }

// isTopicFull reports whether the topic admits no further consumer, whichever subscriptions it has.
func isTopicFull(err error) bool { return hasServerError(err, wire.ConsumerBusy, msgTopicConsumers) }

// partsPerGroup is how many partitions share their connections. Each takes three round trips in turn.
const partsPerGroup = 4

// subscribeParts creates the subscription on each partition that lacks it. It joins an existing one too,
// because checking first is unsafe; see Broker.subscribed. A worker of another type retries meanwhile.
func (s *Subscription) subscribeParts(ctx context.Context, topic string) error {
	parts, err := s.Broker.parts(ctx, topic)
	if err != nil {
		return err
	}
	at, err := s.Broker.reach(ctx)
	if err != nil {
		return err
	}
	var groups errgroup.Group
	groups.SetLimit(maxSubscribing)
	for group := range slices.Chunk(parts, partsPerGroup) {
		groups.Go(func() error { return s.subscribeGroup(ctx, at.host, group) })
	}
	return groups.Wait()
}

// subscribeGroup creates the subscription on some partitions, over one connection for each broker.
func (s *Subscription) subscribeGroup(ctx context.Context, serviceHost string, parts []string) error {
	ctx, cancel := context.WithTimeout(ctx, s.Broker.config.OperationTimeout)
	defer cancel()
	conns := newConnSet(s.Broker, serviceHost)
	defer conns.close()
	for _, part := range parts {
		if err := s.subscribePart(ctx, conns, part); err != nil {
			return err
		}
	}
	return nil
}

// subscribePart briefly joins the subscription on one partition, without receiving a message.
func (s *Subscription) subscribePart(ctx context.Context, conns *connSet, part string) error {
	owner, err := conns.lookup(ctx, part)
	if err != nil {
		return err
	}
	conn, err := conns.get(ctx, owner)
	if err != nil {
		return err
	}
	// Shared comes first, because it takes no keys or partitions from a running consumer.
	_, err = withAllowedType([]Type{Shared, s.Type}, func(t Type) error {
		return conn.Subscribe(wire.Subscription{Topic: part, Name: s.SubscriptionName, Type: int(t.native()), FromLatest: s.FromNow})
	})
	switch {
	case err == nil:
		return conn.CloseConsumer()
	case isConsumerBusy(err) && !isTopicFull(err):
		return nil
	}
	return err
}
