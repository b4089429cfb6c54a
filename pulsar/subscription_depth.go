package pulsar

import (
	"context"
	"maps"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

var _ settle.DepthSource = (*Subscription)(nil)

// Depth returns the backlog of the subscription and of the dead-letter topic, if one is named. It
// implements [settle.DepthSource]. The backlog includes RetryTopic.
//
// Pulsar reports only the total of unacknowledged entries, which Depth returns as Unsettled. The
// other counts are set only when that total is zero. A producer batch counts as one entry.
//
// The backlog is unknown for Broadcast, and for KeyShared and Exclusive subscriptions, where asking
// would disturb the consumers. Dead is unknown while a consumer of another type than Shared is
// connected to the dead-letter subscription.
func (s *Subscription) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	return s.depth(ctx, deadLetter, nil)
}

// DetailedDepth is the slower form of Depth that the settle command and the web UI use. It adds Age.
func (s *Subscription) DetailedDepth(ctx context.Context, deadLetter string) (d settle.Depth, details backend.DepthDetails, err error) {
	d, err = s.depth(ctx, deadLetter, &details)
	return d, details, err
}

// depth reads the backlog. Unless details is nil, it also fills in those and the age.
func (s *Subscription) depth(ctx context.Context, deadLetter string, details *backend.DepthDetails) (settle.Depth, error) {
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
		found, err := set.countBacklog(ctx)
		switch {
		case err != nil:
			return d, set.openError("", err)
		case found.count != nil && *found.count == 0:
			d.Ready = new(int)
			d.Delayed = new(int)
			d.InWork = new(int)
			d.Age = new(time.Duration)
		default:
			d.Unsettled = found.count
		}
		if details != nil {
			details.Missing = found.missing
			if d.Unsettled != nil {
				d.Age = s.Broker.oldestAge(ctx, found.first)
			}
		}
	}
	if deadLetter == "" {
		return d, nil
	}
	dead := s.deadLetters(deadLetter)
	topic, err := dead.check()
	if err == nil {
		var found unacked
		found, err = s.Broker.countUnacked(ctx, dead.subscription, deadLetterTypes, topic)
		d.Dead = found.count
	}
	if err != nil {
		return d, dead.walkError(err)
	}
	return d, nil
}

// unacked describes the unacknowledged entries of a subscription.
type unacked struct {
	count   *int // nil if the subscription is missing or has another type
	missing bool
	first   map[string]wire.Position // by partition, for those that have any
}

// countBacklog counts the subscription's unacknowledged entries. A retry topic that no session has
// subscribed to yet is empty.
func (s *settings) countBacklog(ctx context.Context) (unacked, error) {
	types := []Type{s.Type}
	found, err := s.Broker.countUnacked(ctx, s.SubscriptionName, types, s.topics...)
	if err != nil || found.count == nil || s.retryTopic == "" {
		return found, err
	}
	// The retry topic is counted last, so that a message that moves there meanwhile is not missed.
	retries, err := s.Broker.countUnacked(ctx, s.SubscriptionName, types, s.retryTopic)
	switch {
	case retries.missing:
		return found, nil
	case retries.count == nil:
		return retries, err
	}
	*found.count += *retries.count
	maps.Copy(found.first, retries.first)
	return found, nil
}

// countUnacked counts the unacknowledged entries of a subscription with one of the types on the topics.
func (b *Broker) countUnacked(ctx context.Context, subscription string, types []Type, topics ...string) (unacked, error) {
	sum := 0
	first := make(map[string]wire.Position)
	for _, topic := range topics {
		parts, err := b.subscribedParts(ctx, topic, subscription)
		if hasServerError(err, wire.TopicNotFound, "") || err == nil && len(parts) == 0 {
			return unacked{missing: true}, nil
		}
		if err != nil {
			return unacked{}, err
		}
		for _, part := range parts {
			var now partBacklog
			_, err := withAllowedType(types, func(t Type) (err error) {
				now, err = b.backlog(ctx, part.topic, subscription, t)
				return err
			})
			switch {
			case hasServerError(err, wire.ConsumerBusy, ""), hasServerError(err, wire.NotAllowed, ""):
				return unacked{}, nil
			case err != nil:
				return unacked{}, err
			}
			sum += now.left
			if now.left > 0 {
				first[part.topic] = now.oldest()
			}
		}
	}
	return unacked{count: &sum, first: first}, nil
}

// ageTimeout limits the search for the oldest entry, so that slow storage costs only the age.
const ageTimeout = time.Second

// oldestAge returns how long the oldest of the entries has been due. It returns nil if one cannot be
// read, or if all are delayed, because they may hide later entries that are due.
func (b *Broker) oldestAge(ctx context.Context, entries map[string]wire.Position) *time.Duration {
	ctx, cancel := context.WithTimeout(ctx, ageTimeout)
	defer cancel()
	var oldest time.Duration
	for topic, at := range entries {
		due, err := b.readDueTime(ctx, topic, at)
		if err != nil {
			return nil
		}
		oldest = max(oldest, time.Since(due))
	}
	if oldest == 0 {
		return nil
	}
	return &oldest
}

// readDueTime reads the first entry from a position on, through a non-durable subscription.
func (b *Broker) readDueTime(ctx context.Context, topic string, from wire.Position) (time.Time, error) {
	conn, err := b.joinNonDurable(ctx, topic, probeName(), from)
	if err != nil {
		return time.Time{}, err
	}
	defer conn.Close()
	_, entry, err := conn.ReadEntry()
	if err != nil {
		return time.Time{}, err
	}
	return wire.DueTime(entry)
}
