package rabbit

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The keepalive stops a wait queue with x-expires from expiring, and leaves its message in place.
// The server's clock decides, and it checks the expiry of a quorum queue every five seconds.
func TestKeepalive_PreventsQueueExpiry(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const expires = 4 * time.Second
	const firstCheck = 5 * time.Second
	eachVersion(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		remove(t, url, queue+waitSuffix)
		_, err := ch.QueueDeclare(queue+waitSuffix, true, false, false, false, sideArguments(queue, queue+waitSuffix, amqp.Table{"x-queue-type": "quorum", "x-expires": expires.Milliseconds()}))
		require.NoError(t, err)
		made, err := (&ClassicQueue{Broker: b, Queue: queue, Delay: WaitQueue{}}).Open(within(t), registration(0, ""))
		require.NoError(t, err)
		require.NoError(t, made.Close(within(t))) // stops the consumer's own keepalive
		publishTo(t, ch, queue+waitSuffix, amqp.Publishing{Expiration: "600000"})
		c := made.(*consumer)
		at := c.settings.declarer()
		defer at.close()
		for until := time.Now().Add(firstCheck + time.Second); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
			c.touch(within(t), at, queue+waitSuffix, time.Now())
		}
		eventually(t, func() bool { return ready(t, ch, queue+waitSuffix) == 1 }, "the message is still in the wait queue")
	})
}

// A request continues after its timeout, while the next one replaces the declarer's channel.
func TestKeepalive_AbandonedRequestUsesOnlyItsOwnChannel(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	queue, ch := rawQueue(t, url, nil)
	made, err := (&ClassicQueue{Broker: newBroker(t, line.URL()), Queue: queue}).Open(within(t), registration(0, ""))
	require.NoError(t, err)
	require.NoError(t, made.Close(within(t)))
	publishTo(t, ch, queue, amqp.Publishing{})
	c := made.(*consumer)
	at := c.settings.declarer()
	first, err := at.channel(within(t))
	require.NoError(t, err)

	line.Delay(20 * time.Millisecond) // the delivery arrives before the cancel
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	first.requests.Lock()
	c.touch(ended, at, queue, time.Now())
	at.ch = nil
	first.requests.Unlock()
	eventually(t, first.IsClosed, "the abandoned channel closes")
	eventually(t, func() bool { return ready(t, ch, queue) == 1 }, "the message is still in the queue")
}

// Before 4.3, a keepalive makes a message lose its position in the queue, so keepalives are rare.
func TestKeepalive_IsRareBefore43(t *testing.T) {
	assert.Less(t, keepaliveInterval(version{4, 3, 0}), time.Second)
	assert.GreaterOrEqual(t, keepaliveInterval(version{4, 2, 9}), 30*time.Second)
	assert.Equal(t, 5*time.Second, keepaliveInterval(version{3, 13, 0}), "on 3.13, overdue messages must be found quickly")
}
