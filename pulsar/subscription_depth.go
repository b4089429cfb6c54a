package pulsar

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

var _ settle.DepthSource = (*Subscription)(nil)

// Depth returns the backlog of the subscription and of the dead-letter topic, if one is named. It
// implements [settle.DepthSource].
//
// Pulsar reports only the total of unacknowledged entries, which Depth returns as Unsettled. The
// other counts are set only when that total is zero. A producer batch counts as one entry.
//
// The backlog is unknown for Broadcast, and for KeyShared and Exclusive subscriptions, where asking
// would disturb the consumers. Dead is unknown while a consumer of another type than Shared is
// connected to the dead-letter subscription.
func (s *Subscription) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	var d settle.Depth
	set := &settings{Subscription: s}
	if err := set.check(); err != nil {
		return d, err
	}
	if (s.Type == Shared || s.Type == Failover) && !s.Broadcast {
		if set.pattern != nil {
			set.deadLetter, _ = fullName(deadLetter)
			var err error
			if set.topics, err = set.matchingTopics(ctx); err != nil {
				return d, set.openError("TopicPattern", err)
			}
		}
		left, err := s.Broker.countUnacked(ctx, s.SubscriptionName, []Type{s.Type}, set.topics...)
		switch {
		case err != nil:
			return d, set.openError("", err)
		case left != nil && *left == 0:
			d.Ready = new(int)
			d.Delayed = new(int)
			d.InWork = new(int)
			d.Age = new(time.Duration)
		default:
			d.Unsettled = left
		}
	}
	if deadLetter == "" {
		return d, nil
	}
	dead := s.deadLetters(deadLetter)
	topic, err := dead.check()
	if err == nil {
		d.Dead, err = s.Broker.countUnacked(ctx, dead.subscription, deadLetterTypes, topic)
	}
	if err != nil {
		return d, dead.walkError(err)
	}
	return d, nil
}

// countUnacked returns the number of unacknowledged entries of a subscription on the topics. It
// returns nil if there is no subscription with that name and one of the types.
func (b *Broker) countUnacked(ctx context.Context, subscription string, types []Type, topics ...string) (*int, error) {
	sum := 0
	for _, topic := range topics {
		parts, err := b.subscribedParts(ctx, topic, subscription)
		if hasServerError(err, wire.TopicNotFound, "") || err == nil && len(parts) == 0 {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		for _, part := range parts {
			var now backlog
			_, err := withAllowedType(types, func(t Type) (err error) {
				now, err = b.backlog(ctx, part.topic, subscription, t)
				return err
			})
			switch {
			case hasServerError(err, wire.ConsumerBusy, ""), hasServerError(err, wire.NotAllowed, ""):
				return nil, nil
			case err != nil:
				return nil, err
			}
			sum += now.left
		}
	}
	return &sum, nil
}
