package rabbit

import (
	"context"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// publishN declares the source's topology and publishes n numbered messages to its queue.
func publishN(t testing.TB, b *Broker, source *QuorumQueue, o settle.Options, n int) {
	t.Helper()
	topology, err := source.Topology(o)
	require.NoError(t, err)
	require.NoError(t, b.Declare(within(t), topology))
	msgs := make([]settle.Message, n)
	for i := range msgs {
		msgs[i].ID = strconv.Itoa(i)
	}
	require.NoError(t, (&Publisher{Broker: b, RoutingKey: source.Queue}).Publish(within(t), msgs...))
}

// A crash spends an attempt only for the messages that handlers were running, because nothing else
// was prefetched.
func TestCrash_SpendsOnlyRunningAttempts(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	b, _ := testBroker(t, line.URL(), nil)
	source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true}
	o := settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: source.Queue + ".dead"}
	dialServer(t, url).remove(o.DeadLetter)
	publishN(t, b, source, o, 40)
	var seen callLog
	s := serve(t, source, o, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		seen.next(d)
		<-ctx.Done()
		return settle.Ack()
	})
	eventually(t, func() bool { return len(seen.deliveries()) == 2 }, "both workers are running")
	time.Sleep(10 * maxStall) // gives the window time to widen by mistake
	line.Refuse()
	line.Sever()
	s.cancel()
	_ = s.result()
	spent := 0
	ch := rawChannel(t, url)
	eventually(t, func() bool { return ready(t, ch, source.Queue) == 40 }, "all messages are requeued")
	for _, d := range drain(t, ch, source.Queue, 40) {
		if n, _ := count(d.Headers[deliveryCountHeader]); n > 0 {
			spent++
		}
	}
	assert.Equal(t, 2, spent)
	line.Restore()
}

// The prefetch window widens when held messages fill it or handlers are fast, so every message is
// handled.
func TestTheWindowWidens(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for name, c := range map[string]struct {
		n       int
		outcome settle.Outcome
	}{"held": {60, settle.RetryAfter(time.Hour, errFault)}, "quick": {3000, settle.Ack()}} {
		t.Run(name, func(t *testing.T) {
			b, _ := testBroker(t, url, nil)
			source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true, ConsumerTimeout: 2 * time.Hour}
			o := settle.Options{MaxAttempts: 3, DeadLetter: source.Queue + ".dead"}
			dialServer(t, url).remove(o.DeadLetter)
			publishN(t, b, source, o, c.n)
			var seen callLog
			s := serve(t, source, o, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				seen.next(d)
				return c.outcome
			})
			eventually(t, func() bool { return len(seen.deliveries()) == c.n }, "every message is handled")
			for _, attempt := range seen.attempts() {
				assert.Equal(t, 1, attempt, "widening spends no attempt")
			}
			s.stop()
		})
	}
}

// The server delivers at most Prefetch messages plus the number that may be held.
func TestPrefetchIsBounded(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, c := range []struct {
		source func(b *Broker, queue string) settle.Source
		want   int
	}{
		{func(b *Broker, q string) settle.Source {
			return &ClassicQueue{Broker: b, Queue: q, DeclareTopology: true, MaxHeld: 5}
		}, 15},
		{func(b *Broker, q string) settle.Source {
			return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true}
		}, 20},
		{func(b *Broker, q string) settle.Source {
			return &QuorumQueue{Broker: b, Queue: q, DeclareTopology: true, Delay: WaitQueue{}}
		}, 10},
	} {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		wait := make(chan struct{})
		s := serve(t, c.source(b, queue), settle.Options{Prefetch: 10}, func(context.Context, *settle.Delivery) settle.Outcome {
			<-wait
			return settle.Ack()
		})
		s.opened(1)
		ch := rawChannel(t, url)
		publishTo(t, ch, queue, make([]amqp.Publishing, 50)...)
		eventually(t, func() bool { return ready(t, ch, queue) <= 50-c.want }, "the prefetch is full")
		assert.Equal(t, 50-c.want, ready(t, ch, queue))
		close(wait)
		s.awaitSettled(50)
		s.stop()
		_, _ = ch.QueueDelete(queue+".retry", false, false, false)
	}
}
