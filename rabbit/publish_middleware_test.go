package rabbit

import (
	"context"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/publishlog"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Messages, requests and replies all pass through Config.Middleware.
func TestPublishMiddleware(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	var log publishlog.Log
	b, err := New(Config{URLs: []string{server}, Middleware: log.Middleware()})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, b.Close(context.Background())) })
	queue := startResponder(t, server, func(request *settle.Delivery, d amqp.Delivery) {
		assert.Equal(t, "yes", d.Headers[publishlog.Header])
		if d.ReplyTo != "" {
			assert.NoError(t, b.Reply(context.Background(), request, settle.Message{}))
		}
	})
	p := &Publisher{Broker: b, Exchange: "amq.direct", RoutingKey: "key", DropUnroutable: true}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	assert.Equal(t, []settle.Place{{Broker: "rabbitmq", Exchange: "amq.direct", Queue: "key"}}, log.Places())

	reply, err := (&Requester{Broker: b, RoutingKey: queue}).Request(within(t), settle.Message{})
	require.NoError(t, err)
	assert.Equal(t, "yes", reply.Headers.Get(publishlog.Header))
	places := log.Places()
	require.Len(t, places, 2)
	assert.Equal(t, settle.Place{Broker: "rabbitmq", Queue: queue}, places[0])
	assert.Equal(t, settle.Place{Broker: "rabbitmq"}, places[1], "a Place is used in metric labels, so it omits the reply address")
}
