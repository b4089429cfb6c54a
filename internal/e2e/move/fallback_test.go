package move

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
)

// plainSource returns a source of the same queue as jobs that may declare its topology, and is ready
// for publishing.
func plainSource(t *testing.T, jobs queue) queue {
	var plain interface {
		queue
		Prepare(context.Context, settle.Options) error
	}
	switch s := jobs.(type) {
	case *rabbit.QuorumQueue:
		plain = &rabbit.QuorumQueue{Broker: s.Broker, Queue: s.Queue, DeclareTopology: true}
	case *kafka.Subscription:
		plain = &kafka.Subscription{Broker: s.Broker, Topic: s.Topic, Group: s.Group, CreateTopics: true}
	case *pulsar.Subscription:
		plain = &pulsar.Subscription{Broker: s.Broker, Topic: s.Topic, SubscriptionName: s.SubscriptionName}
	}
	require.NoError(t, plain.Prepare(t.Context(), settle.Options{}))
	return plain
}

func rejectAll(context.Context, *settle.Delivery) settle.Outcome {
	return settle.DeadLetter(errors.New("malformed"))
}

func TestPlainSource_GetsTheDeadLetterQueueOfJobsAtFirstUse(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		const n = 50
		jobs := brokers[broker](t)(newName(t, broker))
		want := jobs.(settle.DefaultDeadLetterSource).DefaultDeadLetter()
		plain := plainSource(t, jobs)
		rt := new(settle.Runtime)
		sub := rt.Handle(plain, rejectAll, settle.Options{MaxParked: 1, Prefetch: 4})
		stop := serveUntilStop(t, rt)
		assert.Empty(t, sub.DeadLetter())

		require.NoError(t, plain.Publish(t.Context(), slices.Repeat([]settle.Message{{Body: []byte(`"malformed"`)}}, n)...))
		await(t, "the dead letters", func() bool {
			require.Zero(t, sub.Status().Parked)
			return sub.Status().Counts.DeadLetter == n
		})
		assert.Equal(t, want, sub.DeadLetter())
		stop()

		// The next process opens the same queue, and finds the dead letters without adding one.
		rt = new(settle.Runtime)
		sub = rt.Handle(plainSource(t, jobs), rejectAll, settle.Options{})
		serveUntilStop(t, rt)
		await(t, "the dead-letter queue", func() bool { return sub.DeadLetter() == want })
		dead, err := deadletter.Of(sub)
		require.NoError(t, err)
		letters := awaitDead(t, dead, "malformed")
		assert.Len(t, letters, n)
		assert.Equal(t, "malformed", letters[0].Cause)
	})
}

func TestNoDeadLetter_CountsAsADropUnlessAnExchangeMayKeepIt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		plain := plainSource(t, brokers[broker](t)(newName(t, broker)))
		rt := new(settle.Runtime)
		sub := rt.Handle(plain, rejectAll, settle.Options{DeadLetter: settle.NoDeadLetter})
		serveUntilStop(t, rt)
		require.NoError(t, plain.Publish(t.Context(), settle.Message{Body: []byte("malformed")}))
		await(t, "the settlement", func() bool { n := sub.Status().Counts; return n.Drop+n.DeadLetter > 0 })
		want := settle.Counts{Drop: 1}
		if broker == "RabbitMQ" { // without the management API, a policy is invisible
			want = settle.Counts{DeadLetter: 1}
		}
		assert.Equal(t, want, sub.Status().Counts)
	})
}
