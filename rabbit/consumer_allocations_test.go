package rabbit

import (
	"bytes"
	"context"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Receive allocates once per message, for the delivery record.
func TestReceiveAllocatesOnce(t *testing.T) {
	const group = 64
	deliveries := make(chan amqp.Delivery, group)
	s := settings{queue: "q", state: new(sourceState)}
	c := &consumer{policy: s.policy(version{4, 3, 0})}
	c.chain.current.Store(&serverConsumer{deliveries: deliveries})
	d := amqp.Delivery{Headers: amqp.Table{"h": "v"}, Body: []byte("x"), RoutingKey: "q"}
	buf := make([]*settle.Delivery, group)
	a := testing.AllocsPerRun(100, func() {
		for range group {
			d.DeliveryTag++
			deliveries <- d
		}
		n, err := c.Receive(context.Background(), buf)
		if n != group || err != nil {
			panic(err)
		}
		c.outstanding = openDeliveries{}
	})
	assert.LessOrEqual(t, a, float64(group)+1)
}

// From delivery to ack, a runtime allocates about as much per message as a plain amqp091 loop.
// Grouping acks saves most of the allocations that settle adds.
func TestConsume_AllocationsNearClient(t *testing.T) {
	services.Extended(t)
	url := services.URL(t, services.Rabbit)
	n := 2000
	if services.All() {
		n = 5000
	}
	for _, kind := range []string{"classic", "quorum"} {
		t.Run(kind, func(t *testing.T) {
			queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": kind})
			fill := func() {
				msgs := make([]amqp.Publishing, n)
				for i := range msgs {
					msgs[i] = amqp.Publishing{Body: bytes.Repeat([]byte("x"), 512), Headers: amqp.Table{"h": "v"}}
				}
				publishTo(t, ch, queue, msgs...)
			}
			fill()
			before := mallocs()
			rawLoop(t, url, queue, n)
			client := mallocs() - before

			fill()
			b, _ := testBroker(t, url, nil)
			source := settle.Source(&ClassicQueue{Broker: b, Queue: queue})
			if kind == "quorum" {
				source = &QuorumQueue{Broker: b, Queue: queue}
			}
			before = mallocs()
			runtimeLoop(t, source, int64(n))
			ours := mallocs() - before
			t.Logf("%.2f allocations a message, %.2f of them the client's", float64(ours)/float64(n), float64(client)/float64(n))
			assert.Less(t, float64(ours), float64(client)+1.3*float64(n))
		})
	}
}

func mallocs() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Mallocs
}

// rawLoop consumes n messages with amqp091 alone, and acks each one.
func rawLoop(t testing.TB, url, queue string, n int) {
	ch := rawChannel(t, url)
	require.NoError(t, ch.Qos(64, 0, false))
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	for range n {
		d := <-deliveries
		require.NoError(t, d.Ack(false))
	}
	require.NoError(t, ch.Close())
}

// runtimeLoop consumes n messages with a settle.Runtime.
func runtimeLoop(t testing.TB, source settle.Source, n int64) {
	var handled atomic.Int64
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome {
		if handled.Add(1) == n {
			cancel()
		}
		return settle.Ack()
	}, settle.Options{Workers: 1, Prefetch: 64})
	require.NoError(t, rt.Run(ctx))
}

// Encoding allocates only for messages that have headers, a delay or an expiry.
func TestEncodingAMessageAllocatesNothing(t *testing.T) {
	p := &Publisher{RoutingKey: "orders", Delay: WaitQueue{}}
	m := settle.Message{ID: "m-1", Type: "order.created", Body: []byte("x")}
	now := time.Now()
	assert.Zero(t, testing.AllocsPerRun(100, func() {
		if _, err := p.encode(&m, now); err != nil {
			panic(err)
		}
	}))
}
