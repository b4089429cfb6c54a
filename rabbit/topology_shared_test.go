package rabbit

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A source's Topology equals the topology that its consumer declares, so a producer can declare it
// before or after the consumer starts.
func TestTopology_SharedWithProducer(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		for name, c := range map[string]struct {
			source  func(queue string) settle.Source
			options settle.Options
		}{
			"classic":              {func(q string) settle.Source { return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true} }, settle.Options{}},
			"quorum without a cap": {func(q string) settle.Source { return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true} }, settle.Options{DeadLetter: "dead"}},
			"quorum with a cap":    {func(q string) settle.Source { return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true} }, settle.Options{MaxAttempts: 3, DeadLetter: "dead"}},
			"with bindings, bounds and waits": {func(q string) settle.Source {
				return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, Delay: WaitQueue{}, Settings: Queue{MaxLength: 9}, Bindings: []Binding{{Exchange: "amq.topic", Key: q}}}
			}, settle.Options{MaxAttempts: 3, DeadLetter: "dead"}},
		} {
			t.Run(name, func(t *testing.T) {
				queue := unique(t, url, "q")
				o := c.options
				if o.DeadLetter != "" {
					o.DeadLetter = queue + ".dead"
				}
				dialServer(t, url).remove(queue+".dead", queue+".retry")
				source := c.source(queue)
				topology, err := source.(interface {
					Topology(settle.Options) (Topology, error)
				}).Topology(o)
				require.NoError(t, err)
				require.NoError(t, b.Declare(within(t), topology))
				require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{}))
				s := serve(t, source, o, acks)
				s.awaitSettled(1)
				require.NoError(t, b.Declare(within(t), topology))
				s.stop()
			})
		}
		_, err := (&QuorumQueue{Broker: b, Queue: "q"}).Topology(settle.Options{})
		assert.ErrorContains(t, err, "DeclareTopology")
	})
}

// A deploy can lower MaxAttempts. The queue keeps its higher delivery limit, and the consumer
// enforces the lower one, counting crashes too.
func TestMaxAttempts_CanBeLowered(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		for name, limit := range map[string]any{"a higher limit": int64(7), "no limit of its own": nil} {
			t.Run(name, func(t *testing.T) {
				dead, ch := rawQueue(t, url, nil)
				args := amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": limit, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead, "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
				if limit == nil {
					delete(args, "x-delivery-limit")
				}
				queue, _ := rawQueue(t, url, args)
				p := &Publisher{Broker: b, RoutingKey: queue}
				require.NoError(t, p.Publish(within(t), settle.Message{ID: "crashes"}))
				for range 3 { // simulated crashes, which only the server counts
					eventually(t, func() bool {
						d, ok, err := ch.Get(queue, false)
						require.NoError(t, err)
						return ok && d.Reject(true) == nil
					}, "the message is redelivered")
				}
				require.NoError(t, p.Publish(within(t), settle.Message{ID: "fails"}))
				source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}
				o := settle.Options{MaxAttempts: 3, DeadLetter: dead}
				var seen callLog
				s := serve(t, source, o, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					seen.next(d)
					return settle.Retry(errFault)
				})
				letters := drain(t, ch, dead, 2)
				s.stop()
				assert.Equal(t, []int{1, 2, 3}, seen.attempts())
				for _, d := range letters {
					assert.NotEmpty(t, d.Headers[settle.HeaderDeadCause])
				}
				topology, err := source.Topology(o)
				require.NoError(t, err)
				require.NoError(t, b.Declare(within(t), topology), "a producer accepts the existing queue too")
			})
		}
	})
}

// Declare waits for an unavailable server until its context ends, as Run does.
func TestDeclareWaitsForTheServer(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	line.Refuse()
	b, log := testBroker(t, line.URL(), nil)
	done := make(chan error, 1)
	queue := unique(t, url, "q")
	go func() { done <- b.Declare(within(t), Topology{Queues: []Queue{{Name: queue}}}) }()
	eventually(t, func() bool { return len(log.String()) > 0 }, "an attempt has failed")
	line.Restore()
	require.NoError(t, <-done)

	line.Refuse()
	line.Sever()
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	assert.ErrorIs(t, b.Declare(ctx, Topology{Queues: []Queue{{Name: queue}}}), context.DeadlineExceeded)
}
