//go:build !basic

package guides_test

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var watermillJob = job.Define[string]("watermill.headers")

// Watermill's default marshaler requeues a message with a header that is not a string, indefinitely.
func TestWatermill_ReadsEveryKindOfPublish(t *testing.T) {
	url := services.URL(t, services.Rabbit)
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	queue := "watermill." + rand.Text()
	removeTopology(t, url, rabbit.Topology{Queues: []rabbit.Queue{{Name: queue}}})

	config := wamqp.NewDurableQueueConfig(url)
	config.Marshaler = checkedMarshaler{Marshaler: config.Marshaler, t: t, cancel: cancel}
	subscriber, err := wamqp.NewSubscriber(config, watermill.NopLogger{})
	require.NoError(t, err)
	defer func() { assert.NoError(t, subscriber.Close()) }()
	messages, err := subscriber.Subscribe(ctx, queue)
	require.NoError(t, err)
	receive := func(body string) message.Metadata {
		t.Helper()
		m := <-messages
		require.NotNil(t, m, "Watermill did not receive %s", body)
		m.Ack()
		assert.Equal(t, body, string(m.Payload))
		assert.Contains(t, m.Metadata, "traceparent")
		return m.Metadata
	}

	telemetry, err := settleotel.New(settleotel.Config{TracerProvider: sdktrace.NewTracerProvider(), Propagator: propagation.TraceContext{}})
	require.NoError(t, err)
	broker := openRabbit(t, url, telemetry.Publishing()...)
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: queue}

	require.NoError(t, publisher.Publish(ctx, settle.Message{Body: []byte("plain")}))
	receive("plain")

	_, err = watermillJob.Enqueue(ctx, publisher, "job", job.Key("customer"), job.Priority(5))
	require.NoError(t, err)
	assert.Equal(t, "customer", receive(`"job"`).Get("x-settle-key"))

	forwarder := &rabbit.Publisher{Broker: broker, RoutingKey: queue, DropUnroutable: true}
	received := settle.Headers{"x-settle-return": int64(1), settle.HeaderExpires: int64(1)}
	require.NoError(t, forwarder.Publish(ctx, settle.Message{Body: []byte("forwarded"), Headers: received}))
	receive("forwarded")

	require.NoError(t, broker.Reply(ctx, &settle.Delivery{ReplyTo: queue, Native: amqp.Delivery{ReplyTo: queue}}, settle.Message{Body: []byte("reply")}))
	receive("reply")

	db, err := sqlite.Open(t.TempDir()+"/outbox.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(t, box.CreateTable(ctx))
	tx, err := db.SQL().BeginTx(ctx, nil)
	require.NoError(t, err)
	require.NoError(t, box.Record(ctx, sqlite.Tx(tx), settle.Message{To: queue, Body: []byte("outbox"), Key: "customer", Priority: 5}))
	require.NoError(t, tx.Commit())

	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	background.Go(func() {
		requester := &rabbit.Requester{Broker: broker, RoutingKey: queue}
		_, err := requester.Request(ctx, settle.Message{Body: []byte("request")})
		assert.ErrorIs(t, err, context.Canceled, "nothing replies")
	})
	receive("request")

	rt := &settle.Runtime{}
	rt.Add(&outbox.Relay{Box: box, Publisher: publisher, Done: outbox.OnMark})
	background.Go(func() { assert.NoError(t, rt.Run(ctx)) })
	assert.Contains(t, receive("outbox"), outbox.DefaultHeader)
}

// checkedMarshaler ends the test at the first message that Watermill cannot read.
type checkedMarshaler struct {
	wamqp.Marshaler
	t      *testing.T
	cancel context.CancelFunc
}

func (m checkedMarshaler) Unmarshal(d amqp.Delivery) (*message.Message, error) {
	msg, err := m.Marshaler.Unmarshal(d)
	if !assert.NoError(m.t, err) {
		m.cancel()
	}
	return msg, err
}

func openRabbit(t *testing.T, url string, middleware ...settle.PublishMiddleware) *rabbit.Broker {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}, Middleware: middleware})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, broker.Close(context.Background())) })
	return broker
}

// removeTopology deletes the queues and exchanges when the test ends.
func removeTopology(t *testing.T, url string, topology rabbit.Topology) {
	t.Cleanup(func() {
		conn, err := amqp.Dial(url)
		require.NoError(t, err)
		defer conn.Close()
		ch, err := conn.Channel()
		require.NoError(t, err)
		for _, q := range topology.Queues {
			_, err := ch.QueueDelete(q.Name, false, false, false)
			assert.NoError(t, err)
		}
		for _, e := range topology.Exchanges {
			assert.NoError(t, ch.ExchangeDelete(e.Name, false, false))
		}
	})
}
