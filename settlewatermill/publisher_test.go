package settlewatermill_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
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

func TestPublisher_ObeysWatermillDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := new(settlemem.Broker).Queue("orders")
		handled := make(chan time.Time, 1)
		rt := new(settle.Runtime)
		rt.Handle(queue, settlewatermill.Handler(func(*message.Message) error {
			handled <- time.Now()
			return nil
		}), settle.Options{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { assert.NoError(t, rt.Run(ctx)) }()

		time.Sleep(900 * time.Millisecond) // Watermill truncates its due time to seconds
		start := time.Now()
		msg := message.NewMessage("uuid", nil)
		delay.Message(msg, delay.For(time.Hour))
		require.NoError(t, (&settlewatermill.Publisher{To: queue}).Publish("", msg))
		assert.Equal(t, time.Hour, (<-handled).Sub(start))
	})
}

func TestPublisher_SendsTheRemainingDelay(t *testing.T) {
	for name, c := range map[string]struct {
		delay, age, want time.Duration
		without          string
	}{
		"short":         {delay: 50 * time.Millisecond, want: 50 * time.Millisecond},
		"one second":    {delay: time.Second, age: 200 * time.Millisecond, want: 900 * time.Millisecond},
		"partly over":   {delay: time.Hour, age: time.Minute, want: 59*time.Minute + 100*time.Millisecond},
		"forwarded":     {delay: time.Hour, age: time.Hour},
		"in the past":   {delay: -time.Hour},
		"only duration": {delay: time.Hour, age: time.Minute, without: delay.DelayedUntilKey, want: time.Hour},
		"only time":     {delay: time.Hour, without: delay.DelayedForKey, want: time.Hour - 900*time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			publisher := &settlewatermill.Publisher{To: publishFunc(func(_ context.Context, msgs []settle.Message) error {
				assert.Equal(t, c.want, msgs[0].Delay, name)
				return nil
			})}
			time.Sleep(900 * time.Millisecond)
			msg := message.NewMessage("uuid", nil)
			delay.Message(msg, delay.For(c.delay))
			delete(msg.Metadata, c.without)
			time.Sleep(c.age)
			require.NoError(t, publisher.Publish("orders", msg))
		})
	}
}

func TestPublisher_RejectsInvalidDelay(t *testing.T) {
	queue := new(settlemem.Broker).Queue("orders")
	for _, key := range []string{delay.DelayedForKey, delay.DelayedUntilKey} {
		msg := message.NewMessage("uuid", nil)
		msg.Metadata.Set(key, "tomorrow")
		err := (&settlewatermill.Publisher{To: queue}).Publish("", msg)
		assert.ErrorContains(t, err, key)
		assert.True(t, settle.IsPermanent(err))
	}
	assert.Zero(t, queue.Len())
}
