package rabbit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// For dead letters from settle, the server and other programs, read returns the Letter and the
// message to redrive.
func TestReadDeadLetters(t *testing.T) {
	t.Parallel()
	at := time.UnixMilli(1_700_000_000_000)
	maker := copyMaker{queue: "orders", countHeader: "my-count"}
	ours := maker.dead(&amqp.Delivery{
		Exchange: "shop", RoutingKey: "eu.new", MessageId: "1", Priority: 3, Type: "order", Body: []byte("body"),
		Headers: amqp.Table{"tenant": "north", "my-count": int64(3), countQueueHeader: "orders", "x-death": []any{amqp.Table{"queue": "orders.retry"}}},
	}, 4, errors.New("no such customer"))
	ours.Headers[settle.HeaderDeadAt] = at.UnixMilli()
	death := func(exchange, key string) amqp.Table {
		return amqp.Table{
			"tenant": "north", "my-count": int64(2), deliveryCountHeader: int64(3), settle.HeaderExpires: at.UnixMilli(), "x-first-death-queue": "orders", "x-last-death-queue": "orders",
			deathHeader: []any{amqp.Table{"queue": "orders", "reason": "delivery_limit", "exchange": exchange, "routing-keys": []any{key}, "count": int64(1), "time": at}},
		}
	}
	own := settle.Headers{"tenant": "north"}
	for name, c := range map[string]struct {
		headers amqp.Table
		want    deadletter.Letter
		back    amqp.Table
	}{
		"ours": {ours.Headers, deadletter.Letter{
			Message: settle.Message{Key: "eu.new", Headers: own}, Cause: "no such customer", Attempts: 4, Source: `rabbit: queue "orders"`, To: "orders", At: at,
		}, amqp.Table{"tenant": "north", originExchangeHeader: "shop", originKeyHeader: "eu.new"}},
		"moved by the server": {death("shop", "eu.new"), deadletter.Letter{
			Message: settle.Message{Key: "eu.new", Headers: own}, Cause: "delivery_limit", Source: `rabbit: queue "orders"`, To: "orders", At: at,
		}, amqp.Table{"tenant": "north", originExchangeHeader: "shop", originKeyHeader: "eu.new"}},
		"moved, and published to the queue itself": {death("", "orders"), deadletter.Letter{
			Message: settle.Message{Headers: own}, Cause: "delivery_limit", Source: `rabbit: queue "orders"`, To: "orders", At: at,
		}, amqp.Table{"tenant": "north"}},
		"another program's": {amqp.Table{"tenant": "north"}, deadletter.Letter{Message: settle.Message{Headers: own}, Live: true}, amqp.Table{"tenant": "north"}},
		"without headers":   {nil, deadletter.Letter{Live: true}, amqp.Table{}},
	} {
		t.Run(name, func(t *testing.T) {
			q := &deadLetters{queue: "orders.dead", countHeader: "my-count"}
			d := &amqp.Delivery{MessageId: "1", Priority: 3, Type: "order", Body: []byte("body"), Headers: c.headers, RoutingKey: "orders.dead", UserId: "guest", Expiration: "1"}
			l, back := q.read(d)
			c.want.Message.ID = "1"
			c.want.Message.Priority = 3
			c.want.Message.Type = "order"
			c.want.Message.Body = []byte("body")
			assert.Equal(t, &c.want, l)
			assert.Equal(t, amqp.Publishing{MessageId: "1", Priority: 3, Type: "order", Body: []byte("body"), Headers: c.back}, back)
		})
	}
}

// The ID of a dead letter survives redelivery, and changes with the body, headers or properties.
func TestIdentityOfADeadLetter(t *testing.T) {
	t.Parallel()
	letter := func(change func(*amqp.Delivery)) string {
		d := &amqp.Delivery{MessageId: "1", Body: []byte("body"), Headers: amqp.Table{"a": "1", "b": amqp.Table{"x": int64(1), "y": "2"}}, DeliveryTag: 1}
		change(d)
		return identity(d)
	}
	first := letter(func(*amqp.Delivery) {})
	assert.Equal(t, first, letter(func(d *amqp.Delivery) {
		d.DeliveryTag = 7
		d.Redelivered = true
		d.ConsumerTag = "other"
		d.Headers[deliveryCountHeader] = int64(2)
		d.Headers[acquiredCountHeader] = int64(3)
	}))
	for _, change := range []func(*amqp.Delivery){
		func(d *amqp.Delivery) { d.Body = []byte("bodY") },
		func(d *amqp.Delivery) { d.MessageId = "2" },
		func(d *amqp.Delivery) { d.Headers["a"] = int64(1) },
		func(d *amqp.Delivery) { d.Headers["b"] = amqp.Table{"x": int64(1)} },
		func(d *amqp.Delivery) { d.Timestamp = time.Unix(1, 0) },
	} {
		assert.NotEqual(t, first, letter(change))
	}
}

// A walk's requests have no deadline of their own. After the caller cancels, they get maxBehind to
// requeue the messages.
func TestWalk_RequestsOutliveCancellation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &walk{deadLetters: &deadLetters{broker: &Broker{ctx: t.Context()}}}
		ctx, leave := context.WithCancel(t.Context())
		asking, cancel := w.requestContext(ctx)
		defer cancel()
		time.Sleep(time.Hour)
		assert.NoError(t, asking.Err())
		leave()
		time.Sleep(maxBehind - time.Second)
		assert.NoError(t, asking.Err())
		time.Sleep(2 * time.Second)
		assert.Error(t, asking.Err())
	})
}

func TestReplacement_ReadsAsTheSameDeadLetter(t *testing.T) {
	t.Parallel()
	q := &deadLetters{queue: "dead", countHeader: CountHeader}
	d := amqp.Delivery{Expiration: "60000", Headers: amqp.Table{"x-delivery-count": int64(21), "x-death": []any{amqp.Table{
		"queue": "orders", "reason": "delivery_limit", "exchange": "shop", "routing-keys": []any{"eu.new"}, "time": time.Unix(7, 0),
	}}}}
	l, _ := q.read(&d)
	p := q.replacement(&d, newMark())
	assert.Equal(t, d.Headers[deathHeader], p.Headers[deathHeader])
	assert.Equal(t, d.Expiration, p.Expiration)
	assert.NotContains(t, p.Headers, deliveryCountHeader)
	replaced := amqp.Delivery{RoutingKey: "dead", Headers: p.Headers}
	assert.Equal(t, identity(&d), identity(&replaced))
	again, back := q.read(&replaced)
	assert.Equal(t, l, again)
	assert.Equal(t, "orders", again.To)
	assert.Equal(t, "eu.new", again.Message.Key)
	assert.Equal(t, "shop", back.Headers[originExchangeHeader])
}
