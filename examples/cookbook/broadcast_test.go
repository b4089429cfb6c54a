package cookbook

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

func TestBroadcast_ReachesEveryInstance(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{amqpURL(t)}}) // your amqp:// URL
	require.NoError(t, err)
	defer broker.Close(context.Background())
	evicted := make(chan string, 2)
	for range 2 { // two instances of a service, each with a temporary queue of its own
		prices := &rabbit.BroadcastQueue{Broker: broker, Bindings: []rabbit.Binding{{Exchange: "amq.topic", Key: "price.*"}}}
		rt := &settle.Runtime{} // no app: an eviction needs no retries or dead letters
		rt.Handle(prices, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			evicted <- string(d.Body)
			return settle.Ack()
		}, settle.Options{})
		go rt.Run(t.Context())
		require.Eventually(t, func() bool { return rt.Ready() == nil }, time.Minute, 10*time.Millisecond)
	}
	// DropUnroutable: it is not an error if no instance is running.
	publisher := &rabbit.Publisher{Broker: broker, Exchange: "amq.topic", DropUnroutable: true, Transient: true}
	require.NoError(t, publisher.Publish(t.Context(), settle.Message{To: "price.changed", Body: []byte("sku-7")}))
	require.Equal(t, []string{"sku-7", "sku-7"}, []string{<-evicted, <-evicted})
}
