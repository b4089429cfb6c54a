package pulsar

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/sqlexec"
)

// This file makes a Subscription the target of an enqueue or a schedule.

var _ backend.JobSource = (*Subscription)(nil)

// Publish enqueues messages to Topic, as a [Publisher] does. Every subscription of that topic receives
// them. It first calls [Subscription.Prepare], unless that has succeeded on this Broker. If the topic
// was deleted since, it recreates the subscription too. It is safe for concurrent use, and [Broker.Close]
// is the only clean-up. A message without an ID gets one, which all its copies share.
//
// A message fails permanently if it has a Priority, a Unique key, or a To that names another topic. A
// Delay needs a Shared or KeyShared subscription.
func (s *Subscription) Publish(ctx context.Context, msgs ...settle.Message) error {
	target, err := s.target()
	if err != nil {
		return err
	}
	defer s.Broker.enqueueWaits.Watch(s.Broker.logger, s)()
	if !target.prepared.Load() && !settle.IsDryRun(ctx) {
		if err := s.prepare(ctx, target); err != nil {
			return err
		}
	}
	return backend.PublishJobs(ctx, s, &target.publisher, s.checkDelay, msgs)
}

// PublishIn lets a schedule enqueue to Topic. The messages are confirmed before the scheduler's
// transaction commits, so a failure in between repeats a run under the same ID. For any other caller it
// returns a permanent error: use an outbox to enqueue in a transaction.
func (s *Subscription) PublishIn(ctx context.Context, _ sqlexec.Execer, msgs ...settle.Message) error {
	return backend.PublishScheduled(ctx, s, msgs)
}

// Wake does nothing. The target of a schedule must have it.
func (s *Subscription) Wake() {}

// enqueueTarget is what the sources of one topic and subscription share. The Broker keeps it, so that
// calling Jobs for each enqueue creates no further producer.
type enqueueTarget struct {
	publisher Publisher
	prepared  atomic.Bool
}

type enqueueKey struct{ topic, subscription string }

// target returns a ConfigError unless the subscription has one destination that retains new messages.
func (s *Subscription) target() (*enqueueTarget, error) {
	set := &settings{Subscription: s}
	switch {
	case s.Broker == nil:
		return nil, set.check()
	case s.Topic == "" || len(s.Topics) > 0 || s.TopicPattern != "":
		return nil, set.invalid(hook.SettingTopic, "enqueuing needs exactly one topic", "use the result of Jobs for that topic")
	case s.Broadcast:
		return nil, set.invalid("Broadcast", "no subscription would retain an enqueued message", "publish with a Publisher, or remove Broadcast")
	}
	key := enqueueKey{s.Topic, s.SubscriptionName}
	target, ok := s.Broker.enqueueTargets.Load(key)
	if !ok {
		target, _ = s.Broker.enqueueTargets.LoadOrStore(key, &enqueueTarget{publisher: Publisher{Broker: s.Broker, Topic: s.Topic, CreateTopics: true, jobs: s}})
	}
	return target.(*enqueueTarget), nil
}

func (s *Subscription) checkDelay(d time.Duration) error {
	if !s.Type.delaysDelivery() {
		return fmt.Errorf("the broker ignores the option Delay (%v) on %v subscriptions; use Shared or KeyShared, or enqueue through an outbox", d, s.Type)
	}
	return nil
}
