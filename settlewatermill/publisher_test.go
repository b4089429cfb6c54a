package settlewatermill_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settlewatermill"
)

type publishFunc func(context.Context, []settle.Message) error

func (f publishFunc) Publish(ctx context.Context, msgs ...settle.Message) error { return f(ctx, msgs) }

func TestPublisher_ConvertsTheMessage(t *testing.T) {
	var got []settle.Message
	publisher := &settlewatermill.Publisher{To: publishFunc(func(_ context.Context, msgs []settle.Message) error {
		got = msgs
		return nil
	})}
	msg := message.NewMessage("uuid", []byte("body"))
	msg.Metadata.Set("tenant", "ann")
	require.NoError(t, publisher.Publish("orders", msg))
	require.NoError(t, publisher.Publish("orders"))
	headers := settle.Headers{"tenant": "ann", "_watermill_message_uuid": "uuid"}
	assert.Equal(t, []settle.Message{{ID: "uuid", To: "orders", Body: []byte("body"), Headers: headers}}, got)
}

func TestPublisher_KeepsOnePublisherPerTopic(t *testing.T) {
	var broker settlemem.Broker
	var asked []string
	publisher := &settlewatermill.Publisher{ForTopic: func(topic string) settle.Publisher {
		asked = append(asked, topic)
		return broker.Queue("for." + topic)
	}}
	for _, topic := range []string{"a", "b", "a"} {
		require.NoError(t, publisher.Publish(topic, message.NewMessage("", nil)))
	}
	assert.Equal(t, []string{"a", "b"}, asked)
	assert.Equal(t, 2, broker.Queue("for.a").Len())
}

func TestPublisher_OutlivesTheMessageContextUntilItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type key struct{}
		publisher := &settlewatermill.Publisher{To: publishFunc(func(ctx context.Context, _ []settle.Message) error {
			assert.Equal(t, "trace", ctx.Value(key{}))
			<-ctx.Done()
			return ctx.Err()
		})}
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), key{}, "trace"))
		cancel()
		start := time.Now()
		assert.ErrorIs(t, publisher.Publish("orders", message.NewMessageWithContext(ctx, "", nil)), context.DeadlineExceeded)
		assert.Equal(t, 30*time.Second, time.Since(start))
	})
}

func TestPublisher_RejectsInvalidInput(t *testing.T) {
	queue := new(settlemem.Broker).Queue("orders")
	none := func(string) settle.Publisher { return nil }
	for want, publisher := range map[string]*settlewatermill.Publisher{
		"set To or ForTopic":                  {},
		"cannot be combined with To":          {To: queue, ForTopic: none},
		`returned nil for topic "orders"`:     {ForTopic: none},
		"-1s is negative":                     {To: queue, Timeout: -time.Second},
		`message 1 for topic "orders" is nil`: {To: queue},
	} {
		assert.ErrorContains(t, publisher.Publish("orders", message.NewMessage("", nil), nil), want)
	}
	assert.Zero(t, queue.Len())
}
