package pulsar

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Another process uses the subscription's name to check whether it exists.
func TestPrepare_WaitsForTheSubscriptionName(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	name, _ := fullName(topic)
	check, err := v.broker().joinNonDurable(testContext(t), name, subscriptionName, wire.Latest)
	require.NoError(t, err)
	defer check.Close()
	s := v.jobs(topic)

	began := time.Now()
	var inUse *settle.ConfigError
	require.ErrorAs(t, s.Prepare(testContext(t), settle.Options{}), &inUse)
	assert.GreaterOrEqual(t, time.Since(began), (typeTries-1)*typePause)
	assert.True(t, inUse.Transient)

	require.NoError(t, check.CloseConsumer())
	publish(t, s, "a")
	assert.Equal(t, 1, v.backlogOf(topic))
}

// A message that is resent alone has its own producer, which can be the one that recreates the topic.
func TestIsolatedSend_RecreatesTheSubscriptionOfJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	s := v.jobs(topic)
	publish(t, s, "deleted")
	target, err := s.target()
	require.NoError(t, err)
	name, _ := fullName(topic)
	to, err := target.publisher.sender(name)
	require.NoError(t, err)

	v.remove(topic, 0)
	await(t, "the message was not sent", func() bool {
		return to.sendIsolated(testContext(t), testContext(t), &client.ProducerMessage{Payload: []byte("kept")}) == nil
	})
	assert.Positive(t, v.backlogOf(topic))
}

// The broker removes a non-durable subscription by name. If another process is creating the durable one
// just then, that one loses its cursor and delivers nothing.
func TestEnqueue_OpensNoNonDurableSubscription(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := newName()
	t.Cleanup(func() { v.remove(topic, 0) })
	var durable, nonDurable atomic.Int64
	url := mockProxy{to: v, observe: func(kind uint64, request wire.Fields) {
		switch {
		case kind != commandSubscribe:
		case isNonDurable(request):
			nonDurable.Add(1)
		default:
			durable.Add(1)
		}
	}}.listen(t)
	s := v.broker(func(c *Config) { c.URL = url }).Jobs(topic, subscriptionName)
	s.FromNow = true

	publish(t, s, "creates the topic")
	v.remove(topic, 0)
	publish(t, s, "recreates the topic")
	assert.Positive(t, v.backlogOf(topic))
	assert.Positive(t, durable.Load())
	assert.Zero(t, nonDurable.Load())
}

func TestEnqueue_SharesConnectionsBetweenPartitions(t *testing.T) {
	t.Parallel()
	const partitions = 32
	v := serverOf(t, services.Pulsar)
	topic := v.topic(partitions, "")
	var connections atomic.Int64
	url := mockProxy{to: v, observe: func(kind uint64, _ wire.Fields) {
		if kind == commandConnect {
			connections.Add(1)
		}
	}}.listen(t)
	s := v.broker(func(c *Config) {
		c.URL = url
		c.OperationTimeout = services.Patience(time.Minute)
	}).Jobs(topic, subscriptionName)

	require.NoError(t, s.Prepare(testContext(t), settle.Options{}))
	assert.Less(t, connections.Swap(0), int64(partitions), "connections of Prepare")
	publish(t, s, "a")
	assert.Less(t, connections.Load(), int64(partitions), "connections of the first enqueue")
}

// The busy partition rejects the enqueuer, whose connection must still serve the next ones.
func TestEnqueue_RecreatesTheSubscriptionOnEachPartition(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(6, "")
	s := v.jobs(topic)
	require.NoError(t, s.Prepare(testContext(t), settle.Options{}))
	parts, err := v.raw.TopicPartitions(topic)
	require.NoError(t, err)
	worker, err := v.raw.Subscribe(client.ConsumerOptions{Topic: parts[0], SubscriptionName: subscriptionName, Type: client.Exclusive})
	require.NoError(t, err)
	defer worker.Close()
	for _, part := range parts[1:] {
		v.do(http.MethodDelete, path(part)+"/subscription/"+subscriptionName, nil)
	}

	publish(t, s, "a")
	for _, part := range parts[1:] {
		now, err := v.stats(part, 0)
		require.NoError(t, err)
		assert.Contains(t, now.Subscriptions, subscriptionName, part)
		assert.Empty(t, now.Subscriptions[subscriptionName].Consumers, part)
	}
}
