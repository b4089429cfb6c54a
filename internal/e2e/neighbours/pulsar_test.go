// Package neighbours tests settle alongside other clients of the same queue or topic.
package neighbours

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar"
)

// The message is snoozed, retried, dead-lettered and redriven.
func TestPulsar_PlainSubscriberReceivesNoCopies(t *testing.T) {
	url := services.URL(t, services.Pulsar)
	token := services.PulsarToken(t)
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(2*time.Minute))
	defer cancel()
	logger := slog.New(slog.DiscardHandler)
	broker, err := pulsar.New(pulsar.Config{URL: url, Token: token, Logger: logger, OperationTimeout: time.Minute})
	require.NoError(t, err)
	defer broker.Close(context.Background())
	orders := broker.Jobs(services.PulsarTopic("orders-"+rand.Text()), "billing")
	dead := orders.DeadLetterName()
	t.Cleanup(func() {
		for _, topic := range []string{orders.Topic, orders.RetryTopic, dead, dead + "-crashes"} {
			_, _ = services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+topic+"?force=true", nil)
		}
	})

	plain, err := client.NewClient(client.ClientOptions{URL: url, Authentication: client.NewAuthenticationToken(token), Logger: log.DefaultNopLogger()})
	require.NoError(t, err)
	defer plain.Close()
	// Exclusive delivers in order and ignores delays, so any copy would precede the last message.
	neighbour, err := plain.Subscribe(client.ConsumerOptions{Topic: orders.Topic, SubscriptionName: "shipping", Type: client.Exclusive})
	require.NoError(t, err)
	producer, err := plain.CreateProducer(client.ProducerOptions{Topic: orders.Topic})
	require.NoError(t, err)
	_, err = producer.Send(ctx, &client.ProducerMessage{Payload: []byte("order")})
	require.NoError(t, err)

	options := settle.JobOptions(8, dead)
	options.Timeout = time.Minute
	options.MaxCrashes = 3
	// consume runs the subscription until the handler reports that it has finished.
	consume := func(handler func(*settle.Delivery) (outcome settle.Outcome, finished bool)) {
		running, stop := context.WithCancel(ctx)
		defer stop()
		rt := &settle.Runtime{Logger: logger, StartTimeout: time.Minute, DrainTimeout: time.Minute}
		rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			outcome, finished := handler(d)
			if finished {
				stop()
			}
			return outcome
		}, options)
		require.NoError(t, rt.Run(running))
		require.NoError(t, ctx.Err())
	}
	declined := errors.New("card declined")
	consume(func(d *settle.Delivery) (settle.Outcome, bool) {
		switch {
		case d.Snoozes == 0:
			return settle.Snooze(100 * time.Millisecond), false
		case d.Attempt == 1:
			return settle.Retry(declined), false
		}
		return settle.DeadLetter(declined), true
	})
	// Like the command, this queue does not know the subscription's settings.
	_, err = deadletter.Redrive(ctx, broker.DeadLetters(dead, "billing"), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	consume(func(d *settle.Delivery) (settle.Outcome, bool) { return settle.Ack(), d.Attempt == 1 })

	_, err = producer.Send(ctx, &client.ProducerMessage{Payload: []byte("last")})
	require.NoError(t, err)
	for _, want := range []string{"order", "last"} {
		m, err := neighbour.Receive(ctx)
		require.NoError(t, err)
		assert.Equal(t, want, string(m.Payload()))
	}
}
