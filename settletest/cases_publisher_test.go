package settletest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

var errUnsupported = settle.Permanent(errors.New("not supported"))

// changeMessage returns a mutant whose publisher modifies each message.
func changeMessage(change func(*settle.Message)) mutant {
	return mutant{enqueue: func(m *mutated, ctx context.Context, msg settle.Message) error {
		change(&msg)
		return m.queue.Publish(ctx, msg)
	}}
}

// answers returns a mutant whose publisher returns err instead of publishing the messages that match.
func answers(err error, match func(settle.Message) bool) mutant {
	return mutant{enqueue: func(m *mutated, ctx context.Context, msg settle.Message) error {
		if match(msg) {
			return err
		}
		return m.queue.Publish(ctx, msg)
	}}
}

// losesDelayed returns a mutant whose publisher discards the messages with a longer delay.
func losesDelayed(longest time.Duration) mutant {
	return answers(nil, func(msg settle.Message) bool { return msg.Delay > longest })
}

// rejectsOptions returns a mutant whose publisher returns err for any Delay or Unique.
func rejectsOptions(err error) mutant {
	return answers(err, func(msg settle.Message) bool { return msg.Delay > 0 || msg.Unique.Key != "" })
}

func TestPublisherRule_PassesPublisherThatRejects(t *testing.T) {
	for name, source := range map[string]mutant{
		"nothing":     {},
		"both fields": rejectsOptions(errUnsupported),
		"long delays": answers(errUnsupported, func(msg settle.Message) bool { return msg.Delay > time.Minute }),
		"some settings": answers(errUnsupported, func(msg settle.Message) bool {
			return msg.Unique.Replace || msg.Unique.Scope == settle.UniqueWhileWaiting
		}),
	} {
		t.Run(name, func(t *testing.T) {
			failures, _ := recordInBubble(t, source, RulePublisher, nil)
			assert.Empty(t, failures)

			failures, _ = recordInBubble(t, source, RulePublisher, changeQueues(func(q *Queue) { q.Remaining = nil }))
			assert.Empty(t, failures)
		})
	}
}

// Queue.Publish may be test code that copies only the fields of the other rules.
func TestPublisherRule_IsSkippedWithoutPublisher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := changeMessage(func(msg *settle.Message) { *msg = settle.Message{Body: msg.Body} }).fixture(t, longDeadline)
		f.Parallel = true
		changeQueues(func(q *Queue) {
			q.Publish = q.Publisher.Publish
			q.Publisher = nil
		})(&f)
		r := recordRun(t, f, RulePublisher)[RulePublisher]
		assert.Empty(t, r.failures())
		assert.Len(t, r.skips, 1)
	})
}
