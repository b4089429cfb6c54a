package rabbit

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// wipe disconnects b, deletes the queues and exchanges with the given names, and lets b reconnect.
func wipe(t *testing.T, b *Broker, line *faults.Line, url string, names ...string) {
	t.Helper()
	line.Refuse()
	line.Sever()
	eventually(t, func() bool {
		_, consuming := b.consuming.conns.current()
		_, publishing := b.publishing.conns.current()
		return !consuming && !publishing
	}, "the broker is disconnected")
	ch := rawChannel(t, url)
	for _, name := range names {
		_, err := ch.QueueDelete(name, false, false, false)
		require.NoError(t, err)
		require.NoError(t, ch.ExchangeDelete(name, false, false))
	}
	line.Restore()
}

// queueError is the server's answer to a passive declaration of the queue.
func queueError(s *server, queue string) error {
	return s.on(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		return err
	})
}

func TestRedeclare_ConsumerAndPublisherRecover(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		line := faults.Proxy(t, url)
		b, _ := testBroker(t, line.URL(), nil)
		outer := unique(t, url, "outer")
		inner := unique(t, url, "inner")
		audit := unique(t, url, "audit")
		queue := unique(t, url, "q")
		topology := Topology{
			Exchanges: []Exchange{{Name: outer, Kind: Topic}, {Name: inner, Kind: Headers}},
			Queues:    []Queue{{Name: audit, Kind: Classic}},
			Bindings: []Binding{
				{Exchange: outer, ToExchange: inner, Key: "#"},
				{Exchange: inner, Queue: audit, Arguments: map[string]any{"region": "eu"}},
			},
		}
		require.NoError(t, b.Declare(within(t), topology))
		topology.Bindings[1].Arguments["region"] = "changed by the caller"
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Bindings: []Binding{{Exchange: outer, Key: "#"}}}, settle.Options{}, acks)
		s.opened(1)

		for round := 1; round <= 2; round++ {
			wipe(t, b, line, url, outer, inner, audit, queue)
			if round == 1 {
				s.opened(2) // without the publisher's help
			}
			require.NoError(t, (&Publisher{Broker: b, Exchange: outer}).Publish(within(t), settle.Message{Headers: settle.Headers{"region": "eu"}}))
			s.awaitSettled(round)
			drain(t, rawChannel(t, url), audit, 1)
		}
	})
}

func TestRedeclare_FollowsTheSubscription(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	b, _ := testBroker(t, line.URL(), nil)
	queue := unique(t, url, "q")
	s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{}, acks)
	s.opened(1)
	p := &Publisher{Broker: b, RoutingKey: queue}

	require.NoError(t, s.runtime.Subscriptions()[0].Pause(within(t)))
	wipe(t, b, line, url, queue)
	require.NoError(t, p.Publish(within(t), settle.Message{}), "the queue of a paused subscription is redeclared")

	s.stop()
	wipe(t, b, line, url, queue)
	require.ErrorIs(t, p.Publish(within(t), settle.Message{}), settle.ErrUnroutable, "the queue of a stopped subscription stays deleted")
}

func TestRedeclare_FailureBlocksNothingElse(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	b, log := testBroker(t, line.URL(), nil)
	ch := rawChannel(t, url)
	foreign := unique(t, url, "foreign")
	changed := unique(t, url, "changed")
	queue := unique(t, url, "q")
	require.NoError(t, ch.ExchangeDeclare(foreign, Fanout, true, false, false, false, nil))
	require.NoError(t, b.Declare(within(t), Topology{
		Queues:   []Queue{{Name: changed, Kind: Classic}, {Name: queue, Kind: Classic}},
		Bindings: []Binding{{Exchange: foreign, Queue: queue}},
	}))
	wipe(t, b, line, url, foreign, changed, queue)
	_, err := ch.QueueDeclare(changed, true, false, false, false, amqp.Table{"x-max-length": 5})
	require.NoError(t, err)

	require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{}))
	eventually(t, func() bool { return strings.Count(log.String(), "cannot redeclare topology") == 2 }, "both failures are logged")
	assert.Contains(t, log.String(), "x-max-length")

	require.NoError(t, ch.ExchangeDeclare(foreign, Fanout, true, false, false, false, nil))
	p := &Publisher{Broker: b, Exchange: foreign}
	eventually(t, func() bool { return p.Publish(within(t), settle.Message{}) == nil }, "the binding follows its exchange")
}

func TestRedeclare_RepeatedDeclareIsKeptOnce(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue := unique(t, url, "q")
	for range 3 {
		require.NoError(t, b.Declare(context.Background(), Topology{
			Queues: []Queue{{Name: queue, Kind: Classic}}, Bindings: []Binding{{Exchange: "amq.direct", Queue: queue, Key: queue}},
		}))
	}
	assert.Len(t, b.declared.due(true), 2)
	assert.Empty(t, b.declared.due(false), "a first connection skips declarations made on an open one")
}

func TestRedeclare_ExpiringQueueIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := new(Broker)
		d := (&declarer{broker: b, ch: &channel{conn: new(conn)}}).remembering(nil)
		for _, q := range []Queue{{Name: "temporary", Expires: time.Minute}, {Name: "permanent"}} {
			d.rememberQueue(q)
			d.rememberBinding(Binding{Exchange: "x", Queue: q.Name})
		}
		assert.Len(t, b.declared.due(true), 4)
		<-time.After(2 * time.Minute)
		due := b.declared.due(true)
		require.Len(t, due, 2)
		for _, d := range due {
			assert.Contains(t, d.name, "permanent")
		}
	})
}
