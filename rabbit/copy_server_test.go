package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests check republished copies of messages against a real server.

// Copies made for retries and delays keep the body, the properties and the header types. They drop
// the headers and properties that describe an earlier delivery.
func TestCopiesKeepTheMessage(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for name, delay := range map[string]Delay{"counted retries": nil, "waits": WaitQueue{}} {
			t.Run(name, func(t *testing.T) {
				b, _ := testBroker(t, url, nil)
				ch := rawChannel(t, url)
				queue := unique(t, url, "q")
				cc := unique(t, url, "cc")
				remove(t, url, queue+".retry", queue+".dead")
				_, err := ch.QueueDeclare(cc, true, false, false, false, nil)
				require.NoError(t, err)
				native := make(chan amqp.Delivery, 10)
				s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: delay}, settle.Options{MaxAttempts: 9, DeadLetter: queue + ".dead"}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					var n amqp.Delivery
					assert.True(t, d.As(&n))
					native <- n
					switch {
					case d.Attempt == 5:
						return settle.Ack()
					case delay == nil:
						return settle.Retry(errFault)
					default:
						return settle.RetryAfter(time.Millisecond, errFault)
					}
				})
				s.opened(1)
				sent := amqp.Publishing{
					Headers: amqp.Table{
						"text": "t", "bytes": []byte{0, 1}, "bool": true, "void": nil, "when": time.Unix(1, 0),
						"int8": int8(-8), "uint8": uint8(8), "int16": int16(-16), "uint16": uint16(16), "int32": int32(-32), "uint32": uint32(32), "int64": int64(-64),
						"float32": float32(1.5), "float64": 2.5, "decimal": amqp.Decimal{Scale: 2, Value: 314},
						"list": []any{int8(1), "two", amqp.Table{"three": int16(3)}}, "table": amqp.Table{"n": int32(1)},
						"CC": []any{cc}, "x-delivery-count": int64(7), "x-acquired-count": int64(8),
					},
					ContentType: "application/json", ContentEncoding: "gzip", DeliveryMode: amqp.Persistent, Priority: 7,
					CorrelationId: "c1", ReplyTo: "replies", Expiration: "600000", MessageId: "m1", Timestamp: time.Unix(2, 0),
					Type: "order", UserId: "guest", AppId: "shop", Body: []byte(`{"id":1}`),
				}
				publishTo(t, ch, queue, sent)
				s.awaitSettled(5)
				s.stop()
				first := <-native
				for range 4 {
					again := <-native
					for name, v := range first.Headers {
						if stale(name) {
							assert.NotContains(t, again.Headers, name)
						} else {
							assert.Equal(t, v, again.Headers[name], name)
						}
					}
					assert.Empty(t, again.UserId)
					assert.Empty(t, again.Expiration)
					same := func(d amqp.Delivery) amqp.Delivery {
						return amqp.Delivery{
							ContentType: d.ContentType, ContentEncoding: d.ContentEncoding, DeliveryMode: d.DeliveryMode, Priority: d.Priority,
							CorrelationId: d.CorrelationId, ReplyTo: d.ReplyTo, MessageId: d.MessageId, Timestamp: d.Timestamp, Type: d.Type, AppId: d.AppId, Body: d.Body,
						}
					}
					assert.Equal(t, same(first), same(again))
				}
				assert.Equal(t, 1, ready(t, ch, cc), "the copies were routed to CC again")
			})
		}
	})
}

// remove deletes queues when the test ends, such as those that a source declares in addition to its
// own.
func remove(t testing.TB, url string, queues ...string) { dialServer(t, url).remove(queues...) }

// The server does not drop a repeatedly delayed message as a dead-letter cycle, and x-death does
// not grow.
func TestWaitQueue_RepeatedDelays(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			queue := unique(t, url, "q")
			remove(t, url, queue+".retry")
			var seen callLog
			s := serve(t, profile{quorum: quorum, delay: WaitQueue{}}.source(b, queue), settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if seen.next(d) == 8 {
					return settle.Ack()
				}
				return settle.RetryAfter(time.Millisecond, errFault)
			})
			s.opened(1)
			publishTo(t, rawChannel(t, url), queue, amqp.Publishing{Body: []byte("m")})
			s.awaitSettled(8)
			s.stop()
			assert.Equal(t, []int{1, 2, 3, 4, 5, 6, 7, 8}, seen.attempts())
			for _, d := range seen.deliveries() {
				assert.LessOrEqual(t, len(Deaths(d)), 1)
			}
		}
	})
}

// Delayed and immediate retries count towards the same MaxAttempts. That includes quorum queues,
// where the server counts immediate retries and a header counts delayed ones.
func TestWaitsAndRetriesCountTogether(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			ch := rawChannel(t, url)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			remove(t, url, queue+".retry")
			var seen callLog
			s := serve(t, profile{quorum: quorum, delay: WaitQueue{}}.source(b, queue), settle.Options{MaxAttempts: 6, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if seen.next(d)%2 == 0 {
					return settle.Retry(errFault)
				}
				return settle.RetryAfter(time.Millisecond, errFault)
			})
			s.opened(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m")})
			d := drain(t, ch, dead, 1)[0]
			s.stop()
			assert.Equal(t, []int{1, 2, 3, 4, 5, 6}, seen.attempts())
			assert.EqualValues(t, 6, d.Headers[settle.HeaderDeadAttempt])
			assert.Zero(t, ready(t, ch, queue)+ready(t, ch, queue+".retry"))
		}
	})
}

// With PerDelay, a short delay does not wait behind a long one. With a single wait queue it may.
func TestWaitQueue_HeadOfLineBlocking(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, perDelay := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			queue := unique(t, url, "q")
			delay := WaitQueue{PerDelay: perDelay}
			long := 1500 * time.Millisecond
			want := []string{"short", "long"}
			if perDelay { // the short delay ends while the long one is still running
				long = time.Hour
				want = []string{"short"}
			}
			remove(t, url, delay.name(queue, long), delay.name(queue, 10*time.Millisecond))
			var order []string // needs no lock: there is one worker
			s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: delay}, settle.Options{Workers: 1}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				body := string(d.Body)
				switch {
				case d.Attempt > 1:
					order = append(order, body)
					return settle.Ack()
				case body == "long":
					return settle.RetryAfter(long, errFault)
				default:
					return settle.RetryAfter(10*time.Millisecond, errFault)
				}
			})
			s.opened(1)
			ch := rawChannel(t, url)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("long")})
			s.awaitSettled(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("short")})
			s.awaitSettled(2 + len(want))
			s.stop()
			assert.ElementsMatch(t, want, order)
			waiting := 2 - len(want)
			eventually(t, func() bool { return ready(t, ch, delay.name(queue, long)) == waiting }, "the other messages still wait")
		}
	})
}

// If the dead-letter queue is missing, the original stays unacknowledged while other messages are
// handled. It is dead-lettered once the queue exists again.
func TestUnroutableCopyKeepsTheOriginal(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		dead := unique(t, url, "dead")
		declare := func() {
			_, err := ch.QueueDeclare(dead, true, false, false, false, nil)
			require.NoError(t, err)
		}
		declare()
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if string(d.Body) == "bad" {
				return settle.DeadLetter(errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		_, err := ch.QueueDelete(dead, false, false, false)
		require.NoError(t, err)
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("bad")})
		eventually(t, func() bool { return s.noticed(settle.NoticeRefused) > 0 }, "the rejection is reported")
		assert.ErrorIs(t, s.notice(settle.NoticeRefused).Err, settle.ErrUnroutable)
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("good")})
		assert.NoError(t, s.awaitSettled(1)[0].Err)
		declare()
		assert.Equal(t, "bad", string(drain(t, ch, dead, 1)[0].Body))
		s.awaitSettled(2)
		s.stop()
		assert.Zero(t, ready(t, ch, queue))
	})
}

// With DeclareTopology, a deleted wait queue or dead-letter queue is redeclared.
func TestCopyTarget_IsRedeclared(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for name, delay := range map[string]WaitQueue{"wait queue": {}, "per delay": {PerDelay: true}} {
			t.Run(name, func(t *testing.T) {
				if delay.PerDelay {
					services.Extended(t)
				}
				b, _ := testBroker(t, url, nil)
				ch := rawChannel(t, url)
				queue := unique(t, url, "q")
				dead := unique(t, url, "dead")
				waiting := delay.name(queue, 10*time.Millisecond)
				remove(t, url, waiting)
				s := serve(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: delay}, settle.Options{DeadLetter: dead, MaxAttempts: 3}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if d.Attempt == 1 {
						return settle.RetryAfter(10*time.Millisecond, errFault)
					}
					return settle.DeadLetter(errFault)
				})
				s.opened(1)
				for n := range 2 {
					publishTo(t, ch, queue, amqp.Publishing{})
					s.awaitSettled(2 * (n + 1))
					s.awaitDeadLettered(n + 1) // only then does a deleted dead-letter queue exist again
					drain(t, ch, dead, 1)
					if n == 1 {
						// The consumer would declare the wait queue again just before the cleanup deletes it.
						// That breaks a 4.3 node, for all tests: see "RabbitMQ server bugs" in docs/troubleshooting.md.
						break
					}
					for _, name := range []string{waiting, dead} {
						_, err := ch.QueueDelete(name, false, false, false)
						require.NoError(t, err)
					}
				}
				s.stop()
				// 4.3 closes a connection that polls a wait queue while the queue is deleted. The
				// next session then redeclares everything, so either notice is acceptable.
				require.NotZero(t, s.noticed(settle.NoticeRefused)+s.noticed(settle.NoticeLost))
			})
		}
	})
}

// A message whose headers nearly fill a frame has no space for the headers that a copy adds. The
// copy then omits the optional ones. If even the count does not fit, the message is dead-lettered
// unchanged. No message is lost or blocked, and a notice is sent.
func TestCopyTooLargeForAFrame(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		dead := unique(t, url, "dead")
		_, err := ch.QueueDeclare(dead, true, false, false, false, nil)
		require.NoError(t, err)
		// A frame is 131072 bytes. The first message has space for the count header only, the
		// second for no header.
		counted := amqp.Publishing{Body: []byte("counted"), Headers: amqp.Table{"h": strings.Repeat("x", 131_000)}}
		full := amqp.Publishing{Body: []byte("full"), Headers: amqp.Table{"h": strings.Repeat("x", 131_025)}}
		publishTo(t, ch, queue, full, full, full, full, counted, amqp.Publishing{Body: []byte("good")})
		var seen callLog
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{Prefetch: 2, MaxAttempts: 3, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			seen.next(d)
			if string(d.Body) == "good" {
				return settle.Ack()
			}
			return settle.Retry(errFault)
		})
		got := make(map[string]int)
		for _, d := range drain(t, ch, dead, 5) {
			assert.NotContains(t, d.Headers, CountHeader)
			got[string(d.Body)]++
		}
		s.awaitSettled(8)
		s.stop()
		assert.Equal(t, map[string]int{"full": 4, "counted": 1}, got)
		assert.Equal(t, map[string]int{"full": 4, "counted": 3, "good": 1}, seen.count)
		assert.NotZero(t, s.noticed(settle.NoticeWeakened))
		assert.Zero(t, ready(t, ch, queue)+ready(t, ch, dead))
	})
}

// With a RetryPublisher, copies go through that publisher and its window, and the source's Broker
// publishes nothing.
func TestRetryPublisher(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		other, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		p := &Publisher{Broker: other, Window: 2}
		var seen callLog
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, RetryPublisher: p}, settle.Options{MaxAttempts: 3, DeadLetter: dead, Prefetch: 50}, alwaysRetry(&seen))
		s.opened(1)
		ch := rawChannel(t, url)
		const n = 50
		for i := range n {
			publishTo(t, ch, queue, amqp.Publishing{Body: fmt.Append(nil, i)})
		}
		drain(t, ch, dead, n)
		s.stop()
		assert.Len(t, seen.deliveries(), 3*n)
		_, used := b.publishing.conns.current()
		assert.False(t, used, "the source's own broker published")
	})
}

// A copy goes to the delayed exchange with its delay and count, and without the mandatory flag. The
// plugin is not installed, so a direct exchange stands in for it and routes immediately. The test
// therefore also shows that a message that returns early does not reach the handler early.
func TestDelayedExchange(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		require.NoError(t, ch.ExchangeDeclare(queue+".delay", "direct", true, false, false, false, nil))
		t.Cleanup(func() {
			_ = dialServer(t, url).on(func(ch *amqp.Channel) error { return ch.ExchangeDelete(queue+".delay", false, false) })
		})
		copied, _ := rawQueue(t, url, nil) // receives everything that is published to the exchange
		require.NoError(t, ch.QueueBind(copied, queue, queue+".delay", false, nil))
		var seen callLog
		var due time.Time
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, Delay: DelayedExchange{}}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			assert.False(t, time.Now().Before(due), "the handler was called before the delay was over")
			due = time.Now().Add(1500*time.Millisecond - clockSkew)
			if seen.next(d) < 3 {
				return settle.RetryAfter(1500*time.Millisecond, errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m")})
		s.awaitSettled(3)
		s.stop()
		assert.Equal(t, []int{1, 2, 3}, seen.attempts())
		first := drain(t, ch, copied, 1)[0]
		assert.EqualValues(t, 1501, first.Headers[delayHeader])
		assert.EqualValues(t, 1, first.Headers[CountHeader])
		for _, d := range seen.deliveries()[1:] {
			assert.NotContains(t, d.Headers, returnHeader)
			assert.Equal(t, queue, d.Key)
		}
	})
}

// A handler can read the amqp.Delivery, but its Ack, Nack and Reject methods fail. Only the outcome
// settles the message.
func TestNativeDelivery_IsReadOnly(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		errs := make(chan error, 3)
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			var n amqp.Delivery
			var other int
			assert.False(t, d.As(&other))
			assert.True(t, d.As(&n))
			assert.Equal(t, "text/plain", n.ContentType)
			assert.Equal(t, "id", d.ID)
			assert.Equal(t, time.Unix(2, 0), d.Published)
			errs <- n.Ack(true)
			errs <- n.Nack(true, true)
			errs <- n.Reject(true)
			return settle.Ack()
		})
		s.opened(1)
		publishTo(t, ch, queue, amqp.Publishing{ContentType: "text/plain", MessageId: "id", Timestamp: time.Unix(2, 0)})
		assert.NoError(t, s.awaitSettled(1)[0].Err)
		s.stop()
		for range 3 {
			assert.ErrorContains(t, <-errs, "outcome")
		}
		assert.Zero(t, ready(t, ch, queue))
	})
}

// Losing the publishing connection is not reported as the loss of the consumer's session.
func TestCopyErrorIsNotALostSession(t *testing.T) {
	err := copyError(fmt.Errorf("the publishing connection: %w", settle.ErrSessionLost))
	assert.NotErrorIs(t, err, settle.ErrSessionLost)
	assert.ErrorContains(t, err, "publishing connection")
	assert.ErrorIs(t, copyError(settle.ErrUnroutable), settle.ErrUnroutable)
	assert.True(t, settle.IsPermanent(copyError(settle.Permanent(errors.New("too large")))))
}

// Delivery.Key stays the same across retries and delays, whether it is the routing key or
// Message.Key.
func TestKey_SurvivesRetries(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		exchange := unique(t, url, "x")
		remove(t, url, queue+".retry")
		ch := rawChannel(t, url)
		require.NoError(t, ch.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
		keys := make(chan string, 10)
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: WaitQueue{}, Bindings: []Binding{{Exchange: exchange, Key: "orders.#"}}},
			settle.Options{MaxAttempts: 9, DeadLetter: queue + ".dead"}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				keys <- d.Key
				switch d.Attempt {
				case 1:
					return settle.Retry(errFault)
				case 2:
					return settle.RetryAfter(time.Millisecond, errFault)
				default:
					return settle.Ack()
				}
			})
		remove(t, url, queue+".dead")
		s.opened(1)
		require.NoError(t, ch.Publish(exchange, "orders.eu.new", true, false, amqp.Publishing{}))
		for range 3 {
			assert.Equal(t, "orders.eu.new", <-keys)
		}
		s.awaitSettled(3)
		require.NoError(t, (&Publisher{Broker: b, Exchange: exchange}).Publish(within(t), settle.Message{To: "orders.us.new", Key: "customer 7"}))
		for range 3 {
			assert.Equal(t, "customer 7", <-keys)
		}
		s.awaitSettled(6)
		s.stop()
	})
}

// With a custom CountHeader, the count is written to that header and the default header is ignored.
func TestCountHeader_Custom(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		remove(t, url, queue+".dead")
		var seen callLog
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, CountHeader: "x-tries"}, settle.Options{MaxAttempts: 9, DeadLetter: queue + ".dead"}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if seen.next(d) < 3 {
				return settle.Retry(errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		publishTo(t, rawChannel(t, url), queue, amqp.Publishing{Headers: amqp.Table{CountHeader: int64(5)}})
		s.awaitSettled(3)
		s.stop()
		assert.Equal(t, []int{1, 2, 3}, seen.attempts())
		assert.EqualValues(t, 2, seen.deliveries()[2].Headers["x-tries"])
	})
}

func TestLargeBodyIsCopied(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		var seen callLog
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{MaxAttempts: 2, DeadLetter: dead}, alwaysRetry(&seen))
		s.opened(1)
		body := []byte(strings.Repeat("0123456789abcdef", 10<<16)) // 10 MiB
		publishTo(t, ch, queue, amqp.Publishing{Body: body})
		got := drain(t, ch, dead, 1)[0].Body
		s.stop()
		assert.True(t, string(body) == string(got), "the body has changed")
		assert.Equal(t, []int{1, 2}, seen.attempts())
	})
}

// Settle is retried while the confirm of a copy is late. Only one copy is published.
func TestCopy_LateConfirmNoDuplicate(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	b, _ := testBroker(t, url, nil)
	slow, _ := testBroker(t, line.URL(), nil)
	queue := unique(t, url, "q")
	ch := rawChannel(t, url)
	source := &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, RetryPublisher: &Publisher{Broker: slow}}
	c, err := source.Open(within(t), registration(5, ""))
	require.NoError(t, err)
	publishTo(t, ch, queue, amqp.Publishing{})
	retry := settle.Verdict{Action: settle.ActionRetry}
	require.NoError(t, settleOne(t, c, receive(t, c, 1)[0], retry)) // the channel for copies is open

	d := receive(t, c, 1)[0]
	line.Blackhole()
	for range 2 {
		batch := []settle.Settlement{{Delivery: d, Verdict: retry}}
		c.Settle(for100ms(t), batch)
		require.Error(t, batch[0].Err)
	}
	line.Restore()
	eventually(t, func() bool { return settleOne(t, c, d, retry) == nil }, "the late confirm settles the message")
	assert.Equal(t, 3, receive(t, c, 1)[0].Attempt)
	require.NoError(t, c.Close(within(t)))
	eventually(t, func() bool { return ready(t, ch, queue) > 0 }, "the message is requeued")
	assert.Equal(t, 1, ready(t, ch, queue))
}
