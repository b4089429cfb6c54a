package rabbit

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestDeadLetters_LiveQueueIsNotDeleted(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		remove(t, url, queue+".dead", queue+".retry")
		isLive := func(q deadletter.Queue, reason string) {
			t.Helper()
			_, err := deadletter.Delete(within(t), q, deadletter.Filter{}, deadletter.Options{})
			var live *deadletter.LiveQueueError
			require.ErrorAs(t, err, &live)
			assert.Contains(t, live.Reason, reason)
		}
		isLive((&ClassicQueue{Broker: b, Queue: queue}).DeadLetters(queue), "the source consumes it")

		require.NoError(t, b.Declare(within(t), Topology{Queues: []Queue{*WaitQueue{}.waitQueue(queue, 0)}}))
		isLive(b.DeadLetters(queue), "wait queue")
		isLive(b.DeadLetters(queue+".retry"), "delayed messages")

		// A message that has waited for its delay has an x-death header.
		require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue, Delay: WaitQueue{}}).Publish(within(t), settle.Message{Delay: 50 * time.Millisecond}))
		eventually(t, func() bool { return ready(t, ch, queue) == 1 }, "the delay is over")
		_, err := ch.QueueDelete(queue+".retry", false, false, false)
		require.NoError(t, err)
		isLive(b.DeadLetters(queue), "never dead-lettered")

		_, err = ch.QueueDeclare(queue+".dead", true, false, false, false, nil)
		require.NoError(t, err)
		isLive(b.DeadLetters(queue), queue+".dead")
		drain(t, ch, queue, 1)
	})
}

func TestDeadLetters_TimeIsThatOfTheLatestDeadLettering(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	dead, _ := rawQueue(t, url, nil)
	queue, ch := rawQueue(t, url, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
	// As after a shovel has moved one of our dead letters back.
	old := time.Now().Add(-3 * time.Hour)
	publishTo(t, ch, queue, amqp.Publishing{Timestamp: old, Headers: amqp.Table{
		settle.HeaderDeadSource: queueName(queue), settle.HeaderDeadCause: "old cause", settle.HeaderDeadAt: old.UnixMilli(),
	}})
	d, _, err := ch.Get(queue, false)
	require.NoError(t, err)
	require.NoError(t, d.Reject(false))
	eventually(t, func() bool { return ready(t, ch, dead) == 1 }, "the server has dead-lettered it")

	r, err := deadletter.Delete(within(t), b.DeadLetters(dead), deadletter.Filter{Until: time.Now().Add(-time.Hour)}, deadletter.Options{})
	require.NoError(t, err)
	assert.Zero(t, r.Done)
	letters, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{Filter: deadletter.Filter{Since: time.Now().Add(-time.Hour)}})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	assert.Equal(t, "rejected", letters[0].Cause)

	l, _ := (&deadLetters{queue: dead}).read(&amqp.Delivery{Headers: amqp.Table{deathHeader: []any{
		amqp.Table{"queue": queue, "reason": "rejected", "count": int64(2), "time": old},
	}}})
	assert.Zero(t, l.At, "x-death has only the time of the first occurrence")
}

func TestDeadLetters_QueueBehindACustomDelayQueueIsLive(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue, consuming := rawQueue(t, url, nil)
	delay, ch := rawQueue(t, url, amqp.Table{"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
	publishTo(t, ch, delay, amqp.Publishing{}, amqp.Publishing{})
	eventually(t, func() bool { return ready(t, ch, queue) == 2 }, "the delay is over")
	letters, _, err := deadletter.List(within(t), b.DeadLetters(queue), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 2, "without a consumer they are expired messages in a dead-letter queue")

	require.NoError(t, consuming.Qos(1, 0, false))
	_, err = consuming.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	eventually(t, func() bool { return ready(t, ch, queue) == 1 }, "the consumer has one")
	_, err = deadletter.Delete(within(t), b.DeadLetters(queue), deadletter.Filter{}, deadletter.Options{})
	var live *deadletter.LiveQueueError
	require.ErrorAs(t, err, &live)
	drain(t, ch, queue, 1)
}
