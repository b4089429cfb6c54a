package backend

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file has what the sources of RabbitMQ, Kafka and Pulsar share as the target of an
// enqueue or a schedule.

// JobSource is the result of a broker's Jobs method.
type JobSource interface {
	settle.Source
	settle.Publisher
	Prepare(ctx context.Context, o settle.Options) error
}

// PublishJobs publishes the messages that source can honour with to, and fails the others permanently.
// checkDelay returns why a positive delay is not possible, or nil. For a scheduler it publishes all
// messages or none.
func PublishJobs(ctx context.Context, source settle.Source, to settle.Publisher, checkDelay func(time.Duration) error, msgs []settle.Message) error {
	queue := source.Place().Queue
	var rejected []settle.FailedMessage
	for i := range msgs {
		err := checkJob(&msgs[i], queue)
		if err == nil && msgs[i].Delay > 0 {
			err = checkDelay(msgs[i].Delay)
		}
		if err != nil {
			rejected = append(rejected, settle.FailedMessage{Index: i, Err: settle.Permanent(fmt.Errorf("%s: %w", source.Name(), err))})
		}
	}
	if rejected == nil {
		return to.Publish(ctx, msgs...)
	}
	if ctx.Value(scheduledKey{}) != nil { // the scheduler repeats the whole call until it succeeds
		return rejected[0].Err
	}
	return publishOthers(ctx, to, msgs, rejected)
}

// checkJob returns why no broker can honour m as a job of the queue, or nil.
func checkJob(m *settle.Message, queue string) error {
	switch {
	case m.To != "" && m.To != queue:
		return MarkMissing(fmt.Errorf("the option To (%q) names another queue; remove it, and enqueue to the result of Jobs for that queue", m.To))
	case m.Priority != 0:
		return fmt.Errorf("the option Priority (%d) is not supported; remove it, and give urgent jobs a separate queue with its own workers", m.Priority)
	case m.Unique.Key == "":
		return nil
	case m.Unique.Scope == settle.UniqueWhileKept:
		return errors.New("the option UniqueWhileKept is not supported; keep this job type in a queue table")
	case m.Unique.Replace || m.Unique.Scope == settle.UniqueWhileWaiting:
		return errors.New("the options Debounce and UniqueWhileWaiting are not supported; keep this job type in a queue table")
	}
	return errors.New("the option Unique is not supported; enqueue through an outbox, or keep this job type in a queue table")
}

// publishOthers publishes the messages that are not rejected, and returns all failures.
func publishOthers(ctx context.Context, to settle.Publisher, msgs []settle.Message, rejected []settle.FailedMessage) error {
	failed := slices.Clone(rejected)
	var others []settle.Message
	var indexes []int // of each of others in msgs
	for i, m := range msgs {
		if len(rejected) > 0 && rejected[0].Index == i {
			rejected = rejected[1:]
			continue
		}
		others = append(others, m)
		indexes = append(indexes, i)
	}
	if others != nil {
		for j, err := range settle.PublishErrors(to.Publish(ctx, others...), len(others)) {
			if err != nil {
				failed = append(failed, settle.FailedMessage{Index: indexes[j], Err: err})
			}
		}
	}
	slices.SortFunc(failed, func(a, b settle.FailedMessage) int { return a.Index - b.Index })
	return &settle.PublishError{Failed: failed, Total: len(msgs)}
}
