package pulsar

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

func TestDepth_OfAWorkerDoesNotBorrowTheSubscriptionName(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(2, "")
	var borrowed atomic.Int64
	url := mockProxy{to: v, observe: func(kind uint64, request wire.Fields) {
		const nameField = 2
		if kind == commandSubscribe && isNonDurable(request) && string(request.Bytes(nameField)) == subscriptionName {
			borrowed.Add(1)
		}
	}}.listen(t)
	b := v.broker(func(c *Config) { c.URL = url })
	source := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, RetryTopic: v.topic(0, "")}
	r := run(t, newJournal(), source, ack, settle.Options{})
	delayed := settle.Message{Body: []byte("later"), Delay: time.Hour}
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(testContext(t), delayed))

	depth, err := source.Depth(testContext(t), "")
	require.NoError(t, err)
	assert.Equal(t, settle.Depth{Unsettled: new(1)}, depth)
	assert.Zero(t, borrowed.Load())

	r.stop()
	v.do(http.MethodDelete, path(topic)+"/subscription/"+subscriptionName+"?force=true", nil)
	depth, err = source.Depth(testContext(t), "")
	require.NoError(t, err)
	assert.Zero(t, depth, "without a worker, Depth must not recreate the subscription")
}

func TestBroker_WaitsForALostSessionInsteadOfChecking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const topic = persistent + "public/default/orders"
		b := &Broker{sessions: make(map[*consumer]struct{})} // it cannot reach a server
		set := &settings{Subscription: &Subscription{Broker: b, SubscriptionName: subscriptionName}, topics: []string{topic}}
		set.reg.Notify = func(settle.Notice) {}
		session := func() *consumer {
			c := newConsumer(set, nil, "worker")
			t.Cleanup(c.unlink)
			c.topics = set.topics
			c.parts = []int{2}
			b.addSession(c)
			return c
		}
		session().closedByBroker(topic)
		time.AfterFunc(time.Second, func() { session() })

		began := time.Now()
		found, err := b.consumedOrSubscribed(context.Background(), topic+partitionMark+"1", subscriptionName)
		require.NoError(t, err)
		assert.True(t, found)
		assert.GreaterOrEqual(t, time.Since(began), time.Second)
		assert.False(t, b.consumes(topic+partitionMark+"2", subscriptionName), "a partition that was added later")
		assert.False(t, b.consumes(topic, "other"))
	})
}

func TestBroker_LeavesTimeForTheCheckIfNoSessionComes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const topic = persistent + "public/default/orders"
		b := new(Broker)
		set := &settings{Subscription: &Subscription{Broker: b, SubscriptionName: subscriptionName}, topics: []string{topic}}
		set.expectSession()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		began := time.Now()
		assert.False(t, b.awaitSession(ctx, topic, subscriptionName))
		assert.Equal(t, time.Second, time.Since(began))
	})
}
