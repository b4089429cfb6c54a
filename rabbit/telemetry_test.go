package rabbit

import (
	"context"
	"net"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestTelemetry_ServerAndRouting(t *testing.T) {
	t.Parallel()
	assert.Zero(t, new(QuorumQueue).Server())
	url := services.URL(t, services.Rabbit)
	var published []settle.Server
	b, _ := testBroker(t, url, func(c *Config) {
		c.Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				published = append(published, settle.ServerFrom(ctx))
				return next(ctx, to, msgs)
			}
		}}
	})
	queue := unique(t, url, "q")
	key := newName()
	source := &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Bindings: []Binding{{Exchange: "amq.direct", Key: key}}}
	server := source.Server()
	require.Contains(t, url, "@"+net.JoinHostPort(server.Address, strconv.Itoa(server.Port)))
	s := serve(t, source, settle.Options{MaxAttempts: 2, DeadLetter: settle.NoDeadLetter}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		routingKey, tag := d.Native.(*delivery).RabbitMQRouting()
		assert.Equal(t, key, routingKey)
		assert.EqualValues(t, d.Attempt, tag)
		return settle.Retry(errFault)
	})
	s.opened(1)
	require.NoError(t, (&Publisher{Broker: b, Exchange: "amq.direct"}).Publish(within(t), settle.Message{To: key, Key: "other"}))
	s.awaitSettled(2)
	_, err := (&Requester{Broker: b}).Request(within(t), settle.Message{To: "settle-test-nowhere"})
	require.ErrorIs(t, err, settle.ErrUnroutable)
	assert.Equal(t, []settle.Server{server, server}, published)
}
