package pulsar

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A worker that waits for a rate limit or a breaker can release a delivery before Stop is called.
func TestRelease_SpendsNoAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.attachIdleConsumer(topic, 0) // the broker keeps its counts
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
	publish(t, &Publisher{Broker: s.Broker, Topic: topic}, "m")
	for range 2 {
		c := open(t, s, newJournal())
		for range 2 {
			d := take(t, c, 1)[0]
			require.Equal(t, 1, d.Attempt)
			require.NoError(t, settleAs(c, d, settle.ActionRelease))
		}
		closeSession(t, c)
	}
}

// Without priority levels the broker picks by a hash of the names, or by their order on partitions.
func TestFailover_NewConsumerTakesNothingOver(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for _, partitions := range []int{0, 1} {
		topic := v.topic(partitions, subscriptionName)
		b := v.broker()
		for _, name := range []string{"z", "h", "g", "f", "e", "d", "c", "b"} {
			open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Failover, ConsumerName: name, SingleActive: partitions > 0}, newJournal())
		}
		if partitions > 0 {
			topic += partitionMark + "0"
		}
		assert.Contains(t, v.statsText(topic, 0), `"activeConsumerName":"z-`)
	}
}

func TestExclusive_HandoverKeepsOrder(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	all := numbered(50)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, all...)
	var mu sync.Mutex
	var order []string
	j := newJournal()
	release := make(chan struct{})
	handler := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if string(d.Body) == all[2] {
			<-release
		}
		mu.Lock()
		defer mu.Unlock()
		order = append(order, string(d.Body))
		return settle.Ack()
	}
	source := func() *Subscription {
		return &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: Exclusive}
	}
	old := run(t, j, source(), handler, settle.Options{Workers: 1})
	finish := sync.OnceFunc(func() { close(release) })
	defer finish()
	await(t, "the third message is not handled", func() bool { return len(j.attemptsOf(all[2])) == 1 })
	old.cancel()
	next := source()
	_, err := next.Open(testContext(t), settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: quiet, Notify: func(settle.Notice) {}})
	require.ErrorContains(t, err, "ConsumerBusy", "the old consumer holds the subscription while its handler runs")
	finish()
	r := run(t, j, next, handler, settle.Options{Workers: 1})
	await(t, "the backlog is not handled", func() bool { return j.ackedOf(all) == len(all) })
	old.stop()
	r.stop()
	assert.Equal(t, all, order)
}
