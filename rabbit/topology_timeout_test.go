package rabbit

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// abandonRequest calls request with an ended context, and lets its AMQP request run only afterwards.
func abandonRequest(t *testing.T, b *Broker, request func(context.Context, *declarer)) {
	t.Helper()
	d := b.declarer(b.consuming)
	ch, err := d.channel(within(t))
	require.NoError(t, err)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	func() {
		ch.requests.Lock()
		defer ch.requests.Unlock()
		request(ended, d)
	}()
	eventually(t, ch.IsClosed, "the abandoned channel closes")
}

func TestDeclare_AbandonedRequestIgnoresLaterChanges(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	ch := rawChannel(t, url)
	exchange := unique(t, url, "x")
	queue := unique(t, url, "q")
	other := unique(t, url, "other")

	abandonRequest(t, b, func(ctx context.Context, d *declarer) {
		e := Exchange{Name: exchange, Kind: Direct}
		require.ErrorIs(t, d.exchange(ctx, &e), context.Canceled)
		e.Name = other
	})
	require.NoError(t, ch.ExchangeDeclarePassive(exchange, Direct, true, false, false, false, nil))

	abandonRequest(t, b, func(ctx context.Context, d *declarer) {
		q := Queue{Name: queue, Kind: Classic, Arguments: map[string]any{}}
		require.ErrorIs(t, d.queue(ctx, &q), context.Canceled)
		q.Arguments["x-message-ttl"] = invalidValue
	})
	require.Zero(t, ready(t, ch, queue))

	abandonRequest(t, b, func(ctx context.Context, d *declarer) {
		binding := Binding{Exchange: exchange, Queue: queue, Key: "key"}
		require.ErrorIs(t, d.binding(ctx, &binding), context.Canceled)
		binding.Key = other
	})
	require.NoError(t, ch.PublishWithContext(within(t), exchange, "key", false, false, amqp.Publishing{}))
	eventually(t, func() bool { return ready(t, ch, queue) == 1 }, "the binding routes the original key")
}

// The race detector fails this test if the request shares a variable with the probe's result.
func TestProbeQueue_AbandonedRequestDoesNotRace(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, url, nil)
	line := faults.Proxy(t, url)
	b := newBroker(t, line.URL())
	d := b.declarer(b.consuming)
	ch, err := d.channel(within(t))
	require.NoError(t, err)
	ended, cancel := context.WithCancel(t.Context())
	cancel()

	line.Delay(500 * time.Millisecond) // releasing the response explicitly would hide the race
	defer line.Restore()
	info, err := d.probeQueue(ended, queue)
	require.ErrorIs(t, err, context.Canceled)
	require.Zero(t, info)
	eventually(t, ch.IsClosed, "the abandoned channel closes")
}
