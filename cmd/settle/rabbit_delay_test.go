package main

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/rabbit"
)

func TestRabbit_PublishAndDepthFindDelayLevels(t *testing.T) {
	url := services.URL(t, services.Rabbit)
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	orders := &rabbit.QuorumQueue{Broker: broker, Queue: uniqueName(), DeclareTopology: true, Delay: rabbit.DelayLevels{Max: 5 * time.Minute}}
	topology, err := orders.Topology(settle.Options{})
	require.NoError(t, err)
	require.NoError(t, broker.Declare(t.Context(), topology))
	defer func() {
		c, err := amqp.Dial(url)
		require.NoError(t, err)
		defer c.Close()
		ch, err := c.Channel()
		require.NoError(t, err)
		for _, q := range topology.Queues {
			_, err = ch.QueueDelete(q.Name, false, false, false)
			assert.NoError(t, err)
			assert.NoError(t, ch.ExchangeDelete(q.Name, false, false))
		}
	}()
	a := call(t, "later", "-url", url, "publish", "-delay", "5m", orders.Queue)
	require.Zero(t, a.code, a.errs)
	depth, err := queueDepth(t.Context(), &rabbitServer{broker}, orders.Queue, "")
	require.NoError(t, err)
	assert.Equal(t, new(1), depth.Delayed)
}
