package rabbit

import (
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// interruptAll receives n messages, and then ends the session as a crash would.
func interruptAll(t *testing.T, q *QuorumQueue, r settle.Registration, n int) []*settle.Delivery {
	t.Helper()
	r.Prefetch = n
	c, err := q.Open(within(t), r)
	require.NoError(t, err)
	received := receive(t, c, n)
	require.NoError(t, c.(*consumer).ch.Close())
	require.NoError(t, c.Close(within(t)))
	return received
}

func TestDeliveryLimit_PolicyOfOneDropsNoInterruptedMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const n = 20
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40, services.Rabbit310} {
		t.Run(string(server), func(t *testing.T) {
			t.Parallel()
			a := newAccount(t, server)
			a.putPolicy("policy", "limit", "^(plain|jobs|isolated)$", `{"delivery-limit":1}`)
			b := newBroker(t, a.guest())
			for _, name := range []string{"plain", "jobs", "isolated"} {
				t.Run(name, func(t *testing.T) {
					ch := rawChannel(t, a.guest())
					_, err := ch.QueueDeclare(name, true, false, false, false, quorumArgs())
					require.NoError(t, err)
					publishBodies(t, ch, name, n)
					q, r := &QuorumQueue{Broker: b, Queue: name}, registration(0, "")
					if name != "plain" {
						q, r = b.Jobs(name), registration(25, name+".dead")
						q.Delay = nil
					}
					if name == "isolated" {
						r.MaxCrashes = 3
					}
					for crashes := range 2 {
						for _, d := range interruptAll(t, q, r, n) {
							assert.Equal(t, crashes+1, d.Attempt+d.Crashes)
						}
					}
					eventually(t, func() bool { return ready(t, ch, name) == n }, "every message is back in the queue")
				})
			}
		})
	}
}

func TestDeliveryLimit_OneCrashKeepsTheOrderOfASingleActiveConsumer(t *testing.T) {
	t.Parallel()
	const n = 20
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "limit", "^q$", `{"delivery-limit":1}`)
	ch := rawChannel(t, a.guest())
	_, err := ch.QueueDeclare("q", true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-single-active-consumer": true})
	require.NoError(t, err)
	publishBodies(t, ch, "q", 2*n)
	q := &QuorumQueue{Broker: newBroker(t, a.guest()), Queue: "q"}
	interruptAll(t, q, registration(0, ""), n)
	for i, d := range interruptAll(t, q, registration(0, ""), n) {
		assert.Equal(t, strconv.Itoa(i), string(d.Body))
	}
}
