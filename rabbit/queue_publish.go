package rabbit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/sqlexec"
)

// This file makes a QuorumQueue the target of an enqueue or a schedule.

var _ backend.JobSource = (*QuorumQueue)(nil)

// Publish enqueues messages to the queue, as a [Publisher] with the source's Delay does. Call
// [QuorumQueue.Prepare] first, unless the queue exists. It is safe for concurrent use, and
// [Broker.Close] is the only clean-up. A message without an ID gets one, which all its copies share.
//
// A message fails permanently if it has a Priority, a Unique key, a To that names another queue, or a
// longer Delay than the source's Delay allows. That is about 4.5 hours for [Broker.Jobs].
func (q *QuorumQueue) Publish(ctx context.Context, msgs ...settle.Message) error {
	if q.Broker == nil || q.Queue == "" {
		return q.Check(forOptions(q, settle.Options{}))
	}
	defer q.Broker.enqueueWaits.Watch(q.Broker.logger, q)()
	err := backend.PublishJobs(ctx, q, q.publisher(), q.checkDelay, msgs)
	if errors.Is(err, settle.ErrUnroutable) {
		return fmt.Errorf("%w; the app's Prepare declares the queue and its wait queues", err)
	}
	return err
}

// PublishIn lets a schedule enqueue to the queue. The messages are confirmed before the scheduler's
// transaction commits, so a failure in between repeats a run under the same ID. For any other caller it
// returns a permanent error: use an outbox to enqueue in a transaction.
func (q *QuorumQueue) PublishIn(ctx context.Context, _ sqlexec.Execer, msgs ...settle.Message) error {
	return backend.PublishScheduled(ctx, q, msgs)
}

// Wake does nothing. The target of a schedule must have it.
func (q *QuorumQueue) Wake() {}

// publisherKey identifies the sources that can share a Publisher.
type publisherKey struct {
	queue string
	delay Delay
}

// publisher returns the queue's Publisher. The Broker keeps it, so that calling Jobs for each enqueue
// opens no further channel.
func (q *QuorumQueue) publisher() *Publisher {
	key := publisherKey{queue: q.Queue, delay: q.serverDelay()}
	p, ok := q.Broker.queuePublishers.Load(key)
	if !ok {
		p, _ = q.Broker.queuePublishers.LoadOrStore(key, &Publisher{Broker: q.Broker, RoutingKey: key.queue, Delay: key.delay, forJobs: true})
	}
	return p.(*Publisher)
}

// serverDelay returns the source's Delay, or nil if messages cannot wait on the server.
func (q *QuorumQueue) serverDelay() Delay {
	if q.Delay == nil {
		return nil
	}
	if l, ok := asLevels(q.Delay); ok {
		return l
	}
	if place, _ := q.Delay.place(); place != settle.DelayBySource {
		return nil
	}
	return q.Delay
}

func (q *QuorumQueue) checkDelay(d time.Duration) error {
	delay := q.serverDelay()
	if delay == nil {
		return fmt.Errorf("the option Delay (%v) needs wait queues on the server; set the source's Delay to DelayLevels, or enqueue through an outbox", d)
	}
	_, limit := delay.place()
	if d < limit {
		return nil
	}
	fix := "enqueue through an outbox"
	if _, ok := asLevels(delay); ok && d <= maxLevelsDelay {
		fix = "raise DelayLevels.Max in the source's Delay, or " + fix
	}
	return fmt.Errorf("the option Delay (%v) must be under %v; %s", d, limit, fix)
}
