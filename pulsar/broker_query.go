package pulsar

import (
	"context"
	"crypto/rand"
	"fmt"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file inspects topics and subscriptions over short-lived connections of package wire.

// query runs a request that any broker can answer.
func query[T any](ctx context.Context, b *Broker, request func(*wire.Conn) (T, error)) (none T, err error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	at, err := b.reach(ctx)
	if err != nil {
		return none, err
	}
	conn, err := b.connect(ctx, at.host, "")
	if err != nil {
		return none, fmt.Errorf("%s: %w", at.host, err)
	}
	defer conn.Close()
	return request(conn)
}

// join subscribes on a new connection, without receiving messages or creating the topic. See
// wire.Subscription for nonDurableFrom.
func (b *Broker) join(ctx context.Context, topic, name string, t Type, nonDurableFrom *wire.Position) (*wire.Conn, error) {
	conn, err := b.connectToOwner(ctx, topic)
	if err != nil {
		return nil, err
	}
	if err := conn.Subscribe(wire.Subscription{Topic: topic, Name: name, Type: int(t.native()), NonDurableFrom: nonDurableFrom}); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// joinNonDurable opens a non-durable subscription of any type that the topic allows.
func (b *Broker) joinNonDurable(ctx context.Context, topic, name string, from wire.Position) (conn *wire.Conn, err error) {
	_, err = withAllowedType(probeTypes, func(t Type) (err error) {
		conn, err = b.join(ctx, topic, name, t, &from)
		return err
	})
	return conn, err
}

// probeName returns a unique name for a non-durable subscription.
func probeName() string { return "settle-look-" + rand.Text() }

// exists reports whether a topic exists, without creating it.
func (b *Broker) exists(ctx context.Context, topic string) (bool, error) {
	asked, err := query(ctx, b, func(conn *wire.Conn) (bool, error) {
		if !conn.Server.SafePartitions {
			return false, nil
		}
		_, err := conn.Partitions(topic)
		return true, err
	})
	switch {
	case hasServerError(err, wire.TopicNotFound, ""):
		return false, nil
	case err == nil && !asked:
		return b.subscribable(ctx, topic)
	}
	return err == nil, err
}

// subscribable is like exists, but works by subscribing to the topic or its first partition. Older
// brokers need it, because they create a topic when asked for its partition count.
func (b *Broker) subscribable(ctx context.Context, topic string) (bool, error) {
	for _, name := range []string{topic, topic + partitionMark + "0"} {
		conn, err := b.joinNonDurable(ctx, name, probeName(), wire.Latest)
		switch {
		case err == nil:
			conn.Close()
			return true, nil
		case hasServerError(err, wire.NotAllowed, ""), hasServerError(err, wire.ConsumerBusy, ""): // the topic exists
			return true, nil
		case !hasServerError(err, wire.TopicNotFound, ""):
			return false, err
		}
	}
	return false, nil
}

// subscribed reports whether a topic, or its first partition, has a durable subscription with the given
// name. It creates none: the broker rejects a non-durable subscription if a durable one has its name.
//
// Do not call it to decide whether to create the subscription. The broker removes the non-durable one
// later, by name, and can then delete the cursor of a durable one that another process was creating.
// That subscription accepts consumers, but delivers nothing until the topic is unloaded. The protocol has
// no other way to ask, so consumer_stalls.go reports such a subscription.
func (b *Broker) subscribed(ctx context.Context, topic, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	conn, err := b.joinNonDurable(ctx, topic, name, wire.Latest)
	if hasServerError(err, wire.TopicNotFound, "") {
		conn, err = b.joinNonDurable(ctx, topic+partitionMark+"0", name, wire.Latest)
	}
	switch {
	case hasServerError(err, wire.NotAllowed, msgDurableExists):
		return true, nil
	case err != nil:
		return false, err
	}
	defer conn.Close()
	b.distrust(topic, name)
	return false, conn.CloseConsumer() // the name must be free before the caller subscribes
}

// parts returns the names of a topic's partitions, or the topic itself if it has none. The topic must
// exist.
func (b *Broker) parts(ctx context.Context, topic string) ([]string, error) {
	n, err := query(ctx, b, func(conn *wire.Conn) (int, error) { return conn.Partitions(topic) })
	if err != nil || n == 0 {
		return []string{topic}, err
	}
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprint(topic, partitionMark, i)
	}
	return all, nil
}

// topicPart is one partition of a topic, or a whole non-partitioned topic with the number 0.
type topicPart struct {
	number int
	topic  string
}

// subscribedParts returns the partitions that have a durable subscription with the given name. Joining
// the subscription on another partition would create it there, and it would then retain messages.
func (b *Broker) subscribedParts(ctx context.Context, topic, name string) (found []topicPart, err error) {
	stored, err := b.consumedOrSubscribed(ctx, topic, name) // first, because parts can create a missing topic
	if err != nil {
		return nil, err
	}
	parts, err := b.parts(ctx, topic)
	if err != nil {
		return nil, err
	}
	for i, part := range parts {
		if i > 0 {
			stored, err = b.consumedOrSubscribed(ctx, part, name)
		}
		if err != nil && !hasServerError(err, wire.TopicNotFound, "") { // a partition can be created lazily
			return nil, err
		}
		if stored {
			found = append(found, topicPart{i, part})
		}
	}
	return found, nil
}

// partBacklog is the state of a subscription on one partition or non-partitioned topic.
type partBacklog struct {
	left  int           // unacknowledged entries, including those that consumers hold
	last  entryID       // the topic's last entry
	acked wire.Position // every entry up to it is acknowledged
}

// oldest returns the position from which to read the oldest unacknowledged entry.
func (p partBacklog) oldest() wire.Position {
	return wire.Position{Ledger: p.acked.Ledger, Entry: p.acked.Entry + 1}
}

// backlog joins a subscription briefly, because the broker reports the backlog only to consumers. A
// missing subscription is created at the oldest entry.
func (b *Broker) backlog(ctx context.Context, topic, subscription string, t Type) (partBacklog, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	conn, err := b.join(ctx, topic, subscription, t, nil)
	if err != nil {
		return partBacklog{}, err
	}
	defer conn.Close()
	left, err := conn.Backlog()
	if err != nil {
		return partBacklog{}, err
	}
	last, acked, err := conn.Positions()
	if err != nil {
		return partBacklog{}, err
	}
	return partBacklog{left, entryID{last.Ledger, last.Entry}, acked}, conn.CloseConsumer()
}
