package pulsar

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file lets the sessions of a Broker answer whether their subscription exists. That spares a worker's
// Depth the check of Broker.subscribed, which is unsafe just when workers create the subscription.

// subscribeGrace is how long a check waits for a session that is about to subscribe.
const subscribeGrace = 3 * time.Second

// subscriptionID names a subscription on all partitions of a topic.
type subscriptionID struct{ topic, name string }

// subscriptionIDs returns the durable subscriptions that a worker's session consumes.
func (s *settings) subscriptionIDs() (ids []subscriptionID) {
	if s.Broadcast || s.browsing != nil {
		return nil
	}
	for _, topic := range s.topics {
		ids = append(ids, subscriptionID{wholeTopic(topic), s.SubscriptionName})
	}
	if s.retryTopic != "" {
		ids = append(ids, subscriptionID{s.retryTopic, s.SubscriptionName})
	}
	return ids
}

// expectSession makes checks wait for the session that is about to subscribe.
func (s *settings) expectSession() {
	deadline := time.Now().Add(subscribeGrace)
	for _, id := range s.subscriptionIDs() {
		s.Broker.expected.Store(id, deadline)
	}
}

// expectNoSession undoes expectSession after a pause or a stop.
func (s *settings) expectNoSession() {
	for _, id := range s.subscriptionIDs() {
		s.Broker.expected.Delete(id)
	}
}

// consumedOrSubscribed is like subscribed, but asks the broker only if no session has the answer.
func (b *Broker) consumedOrSubscribed(ctx context.Context, topic, name string) (bool, error) {
	if b.awaitSession(ctx, topic, name) {
		return true, nil
	}
	return b.subscribed(ctx, topic, name)
}

// awaitSession is like consumes, but waits for a session that is about to subscribe. It leaves at least half of
// the time until ctx's deadline to the caller.
func (b *Broker) awaitSession(ctx context.Context, topic, name string) bool {
	grace := subscribeGrace
	if deadline, ok := ctx.Deadline(); ok {
		grace = min(grace, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	for !b.consumes(topic, name) {
		deadline, expected := b.expected.Load(subscriptionID{wholeTopic(topic), name})
		if !expected || time.Now().After(deadline.(time.Time)) || !ctxtime.Sleep(ctx, readyPause) {
			return false
		}
	}
	return true
}

// consumes reports whether a session is connected to a durable subscription on a topic or partition.
func (b *Broker) consumes(topic, name string) bool {
	b.mu.Lock()
	sessions := slices.Collect(maps.Keys(b.sessions))
	b.mu.Unlock()
	return slices.ContainsFunc(sessions, func(c *consumer) bool {
		return c.set.SubscriptionName == name && !c.set.Broadcast && !c.isLost() && c.consumes(topic)
	})
}

// consumes reports whether the session has subscribed to a topic or partition.
func (c *consumer) consumes(topic string) bool {
	within := func(subscribed string, parts int) bool {
		return topic == subscribed || wholeTopic(topic) == subscribed && partitionOf(topic) < parts
	}
	if l := c.retries.current.Load(); l != nil && !l.isLost() && within(l.topic, l.parts) {
		return true
	}
	topics, parts := c.subscribedTopics()
	for i := range topics {
		if within(topics[i], parts[i]) {
			return true
		}
	}
	return false
}
