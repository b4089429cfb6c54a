package kafka

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/sqlexec"
)

// This file makes a Subscription the target of an enqueue or a schedule.

var _ backend.JobSource = (*Subscription)(nil)

// Publish enqueues messages to Topic, as a [Publisher] does. Every group on that topic receives them.
// Call [Subscription.Prepare] first. It is safe for concurrent use, and [Broker.Close] is the only
// clean-up.
//
// A message without an ID gets one, which all its copies share. Messages without a key go to the partitions
// in turn, unless Config.ClientOptions has a partitioner.
//
// A message fails permanently if it has a Delay, a Priority, a Unique key, or a To that names another
// topic.
func (s *Subscription) Publish(ctx context.Context, msgs ...settle.Message) error {
	if err := s.checkEnqueue(); err != nil {
		return err
	}
	defer s.Broker.enqueueWaits.Watch(s.Broker.logger, s)()
	err := backend.PublishJobs(ctx, s, jobPublisher{&Publisher{Broker: s.Broker, Topic: s.Topic}}, rejectDelay, msgs)
	if s.CreateTopics && errors.Is(err, kerr.UnknownTopicOrPartition) {
		return fmt.Errorf("%w; the app's Prepare creates the topic", err)
	}
	return err
}

// PublishIn lets a schedule enqueue to Topic. The messages are confirmed before the scheduler's
// transaction commits, so a failure in between repeats a run under the same ID. For any other caller it
// returns a permanent error: use an outbox to enqueue in a transaction.
func (s *Subscription) PublishIn(ctx context.Context, _ sqlexec.Execer, msgs ...settle.Message) error {
	return backend.PublishScheduled(ctx, s, msgs)
}

// Wake does nothing. The target of a schedule must have it.
func (s *Subscription) Wake() {}

// checkEnqueue returns a ConfigError unless the subscription has one destination for new messages.
func (s *Subscription) checkEnqueue() error {
	if err := s.Broker.usable(s.Name()); err != nil {
		return err
	}
	if s.Topic == "" || len(s.Topics) > 0 {
		return s.invalid(hook.SettingTopic, "enqueuing needs exactly one topic", "use the result of Jobs for that topic")
	}
	return nil
}

func rejectDelay(d time.Duration) error {
	return fmt.Errorf("the option Delay (%v) is not supported; enqueue through an outbox", d)
}

// jobPublisher is a Publisher that gives each message an ID, and spreads those without a key evenly.
type jobPublisher struct{ *Publisher }

// Publish implements [settle.Publisher].
func (p jobPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	return p.throughMiddleware(ctx, msgs, func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
		msgs = slices.Clone(msgs)
		for i := range msgs {
			if msgs[i].ID == "" {
				msgs[i].ID = rand.Text()
			}
		}
		return p.publish(placed(ctx, inTurn), to, msgs)
	})
}
