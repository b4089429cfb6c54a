package rabbit

import (
	"context"
	"slices"
	"strconv"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// outageLength is a number of returns that exceeds the server's default delivery limit.
const outageLength = defaultDeliveryLimit + 3

// orderings are the ways in which a subscription relies on the order of its queue.
var orderings = map[string]struct{ single, lanes bool }{"unordered": {}, "single active": {single: true}, "lanes": {lanes: true}}

// duringOutage returns a handler that retries each message outageLength times.
func duringOutage(seen *callLog) settle.Handler {
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if seen.next(d) <= outageLength {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	}
}

// publishBodies publishes n messages whose bodies are their positions.
func publishBodies(t *testing.T, ch *amqp.Channel, queue string, n int) {
	msgs := make([]amqp.Publishing, n)
	for i := range msgs {
		msgs[i].Body = []byte(strconv.Itoa(i))
	}
	publishTo(t, ch, queue, msgs...)
}

func isCopy(d *settle.Delivery) bool { return d.Headers[countQueueHeader] != nil }

func TestDeliveryLimit_DropsNoRetries(t *testing.T) {
	const n = 10
	onEachServer(t, func(t *testing.T, url string) {
		for name, order := range orderings {
			t.Run(name, func(t *testing.T) {
				if name == "lanes" {
					services.Extended(t)
				}
				queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-single-active-consumer": order.single})
				publishBodies(t, ch, queue, n)
				o := settle.Options{NoPacing: true}
				if order.lanes {
					o.Lane = func(d *settle.Delivery) string { return d.Key }
				}
				var seen callLog
				s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue}, o, duringOutage(&seen))
				s.awaitAcks(n)
				s.stop()
				assert.Contains(t, s.log.String(), "settle.NoDeadLetter")
				calls := make(map[string]int)
				for _, d := range seen.deliveries() {
					calls[string(d.Body)]++
					assert.Equal(t, calls[string(d.Body)], d.Attempt)
					if order.single || order.lanes {
						assert.Equal(t, d.Attempt > defaultDeliveryLimit, isCopy(d), "attempt %d", d.Attempt)
					}
				}
				if order.single || order.lanes {
					assert.Contains(t, s.log.String(), "out of order")
				}
			})
		}
	}, services.Rabbit, services.Rabbit40)
}

// The registration is that of an app, which leaves MaxCrashes out if the order matters.
func TestDeliveryLimit_DropsNoInterruptedMessages(t *testing.T) {
	services.Extended(t)
	const n = 20
	onEachServer(t, func(t *testing.T, url string) {
		for name, order := range orderings {
			t.Run(name, func(t *testing.T) {
				queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-single-active-consumer": order.single})
				publishBodies(t, ch, queue, n)
				dead, _ := rawQueue(t, url, nil)
				q := newBroker(t, url).Jobs(queue)
				q.Delay = nil
				r := registration(25, dead)
				r.Prefetch = n
				r.Lanes = order.lanes
				for crashes := range outageLength {
					c, err := q.Open(within(t), r)
					require.NoError(t, err)
					for i, d := range receive(t, c, n) {
						assert.Equal(t, crashes+1, d.Attempt)
						if order.single || order.lanes {
							assert.Equal(t, strconv.Itoa(i), string(d.Body))
							assert.Equal(t, crashes >= defaultDeliveryLimit, isCopy(d), "after %d crashes", crashes)
						}
					}
					require.NoError(t, c.(*consumer).ch.Close())
					require.NoError(t, c.Close(within(t)))
				}
				consumeAll(t, ch, queue, n)
			})
		}
	}, services.Rabbit, services.Rabbit40)
}

func TestDeliveryLimit_OfAnArgument(t *testing.T) {
	services.Extended(t)
	onEachServer(t, func(t *testing.T, url string) {
		for limit := range 3 {
			queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", limitArgument: int64(limit)})
			publishNumbers(t, ch, queue, 0, 1)
			s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue}, settle.Options{NoPacing: true}, duringOutage(new(callLog)))
			s.awaitAcks(1)
			s.stop()
		}
	}, services.Rabbit, services.Rabbit40, services.Rabbit310)
}

// An ordered session needs the management API to know the limit. Any other allows for it.
func TestDeliveryLimit_OfAPolicy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "limit", ".*", `{"delivery-limit":3}`)
	managed, _ := testBroker(t, a.url, a.withManagement())
	for _, q := range []*QuorumQueue{
		{Broker: newBroker(t, a.url), Queue: "hidden", DeclareTopology: true},
		{Broker: managed, Queue: "shown", DeclareTopology: true, Settings: Queue{SingleActiveConsumer: true}},
	} {
		s := serve(t, q, settle.Options{NoPacing: true}, duringOutage(new(callLog)))
		s.opened(1)
		eventually(t, func() bool { return q.Broker != managed || s.noticed(settle.NoticeWeakened) > 0 }, "the policy is read")
		publishNumbers(t, rawChannel(t, a.url), q.Queue, 0, 1)
		s.awaitAcks(1)
		s.stop()
	}
}

func TestDeliveryLimit_DropsNoRetriesWithoutWritePermission(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40} {
		t.Run(string(server), func(t *testing.T) {
			t.Parallel()
			a := newAccount(t, server)
			ch := rawChannel(t, a.guest())
			_, err := ch.QueueDeclare("q", true, false, false, false, quorumArgs())
			require.NoError(t, err)
			publishNumbers(t, ch, "q", 0, 1)
			a.setPermissions(noName, noName, "^q$")
			s := serve(t, &QuorumQueue{Broker: newBroker(t, a.url), Queue: "q"}, settle.Options{NoPacing: true}, duringOutage(new(callLog)))
			s.awaitAcks(1)
			s.stop()
			assert.ErrorContains(t, s.notice(settle.NoticeRefused).Err, "amq.default")
		})
	}
}

func TestDeliveryLimit_AppliesWithARouteOrNoDeadLetter(t *testing.T) {
	onEachServer(t, func(t *testing.T, url string) {
		routed, theirs, ch := routedQueue(t, url, "quorum")
		plain, _ := rawQueue(t, url, quorumArgs())
		for queue, deadLetter := range map[string]string{routed: "", plain: settle.NoDeadLetter} {
			publishNumbers(t, ch, queue, 0, 1)
			var seen callLog
			s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue}, settle.Options{NoPacing: true, DeadLetter: deadLetter}, alwaysRetry(&seen))
			s.awaitSettled(defaultDeliveryLimit + 1)
			s.stop()
			assert.Len(t, seen.deliveries(), defaultDeliveryLimit+1)
			assert.False(t, slices.ContainsFunc(seen.deliveries(), isCopy))
		}
		drain(t, ch, theirs, 1)
	}, services.Rabbit, services.Rabbit40)
}
