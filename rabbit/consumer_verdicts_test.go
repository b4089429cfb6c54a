package rabbit

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests check the effect of each verdict on a real server.

var errFault = errors.New("this attempt fails")

// alwaysRetry returns a handler that records each delivery and retries it.
func alwaysRetry(seen *callLog) settle.Handler {
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		seen.next(d)
		return settle.Retry(errFault)
	}
}

// publishTo publishes messages to a queue and waits for the last confirm.
func publishTo(t testing.TB, ch *amqp.Channel, queue string, msgs ...amqp.Publishing) {
	t.Helper()
	require.NoError(t, ch.Confirm(false))
	var last *amqp.DeferredConfirmation
	for _, m := range msgs {
		var err error
		last, err = ch.PublishWithDeferredConfirm("", queue, true, false, m)
		require.NoError(t, err)
	}
	eventually(t, last.Acked, "the messages are confirmed")
}

// On a quorum queue the server counts failures. After MaxAttempts deliveries, the message is
// dead-lettered with its cause.
func TestQuorum_MaxAttempts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, limit := range []int{1, 5} {
			b, _ := testBroker(t, url, nil)
			ch := rawChannel(t, url)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			var seen callLog
			s := serve(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{MaxAttempts: limit, DeadLetter: dead}, alwaysRetry(&seen))
			s.opened(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m"), Headers: amqp.Table{"mine": int16(7)}})
			d := drain(t, ch, dead, 1)[0]
			s.stop()
			var want []int
			for n := range limit {
				want = append(want, n+1)
			}
			assert.Equal(t, want, seen.attempts())
			assert.EqualValues(t, limit, d.Headers[settle.HeaderDeadAttempt])
			assert.Equal(t, errFault.Error(), d.Headers[settle.HeaderDeadCause])
			assert.Equal(t, int16(7), d.Headers["mine"])
			assert.Zero(t, ready(t, ch, queue)+ready(t, ch, dead))
		}
	})
}

// Without MaxAttempts, retries have no limit, whoever has declared the queue.
func TestQuorum_NoLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		existing, ch := rawQueue(t, url, quorumArgs())
		for queue, declare := range map[string]bool{unique(t, url, "declared"): true, existing: false} {
			var seen callLog
			s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue, DeclareTopology: declare}, settle.Options{NoPacing: true}, duringOutage(&seen))
			s.opened(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m")})
			s.awaitAcks(1)
			s.stop()
			assert.Len(t, seen.deliveries(), outageLength+1)
			assert.Zero(t, s.noticed(settle.NoticeWeakened))
			assert.Equal(t, !declare, strings.Contains(s.log.String(), "unchecked"))
		}
	})
}

// Releasing a message spends no attempt, however often it happens.
func TestReleaseIsNotCounted(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		version := dialServer(t, url).version
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		c, err := (&QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}).Open(within(t), registration(4, dead))
		require.NoError(t, err)
		ch := rawChannel(t, url)
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m")})
		for i := range 50 { // far over the limit
			d := receive(t, c, 1)[0]
			acquired, present := d.Headers["x-acquired-count"]
			assert.Equal(t, 1, d.Attempt)
			if version.atLeast(4, 3) {
				assert.Equal(t, i > 0, present)
				if present {
					assert.EqualValues(t, i, acquired)
				}
			} else {
				assert.False(t, present)
			}
			require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionRelease}))
		}
		require.NoError(t, c.Close(within(t)))
	})
}

// A consumer crash spends one attempt of each unsettled message. A clean Close spends none.
func TestCrashIsOneFailure(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		ch := rawChannel(t, url)
		open := func() (settle.Consumer, *Broker) {
			b, _ := testBroker(t, url, nil)
			c, err := (&QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}).Open(within(t), registration(9, dead))
			require.NoError(t, err)
			return c, b
		}
		c, b := open()
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m")})
		require.Equal(t, 1, receive(t, c, 1)[0].Attempt)
		conn, _ := b.consuming.conns.current()
		require.NoError(t, conn.raw.Close()) // as a crash does
		_, err := c.Receive(within(t), make([]*settle.Delivery, 1))
		require.ErrorIs(t, err, settle.ErrSessionLost)

		c, _ = open()
		d := receive(t, c, 1)[0]
		assert.Equal(t, 2, d.Attempt)
		require.NoError(t, c.Close(within(t)))
		c, _ = open()
		d = receive(t, c, 1)[0]
		assert.Equal(t, 2, d.Attempt, "Close spends no attempt")
		require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionAck}))
		require.NoError(t, c.Close(within(t)))
	})
}

// With DelayedRetry, the server delays each retry by Min times the number of failures, up to Max.
func TestDelayedRetryPaces(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue := unique(t, url, "q")
	pace := DelayedRetry{Min: 100 * time.Millisecond, Max: 250 * time.Millisecond}
	at := make(chan time.Time, 5)
	s := serve(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, DelayedRetry: pace}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		at <- time.Now()
		if len(at) < cap(at) {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	})
	s.opened(1)
	publishTo(t, rawChannel(t, url), queue, amqp.Publishing{})
	s.awaitSettled(cap(at))
	s.stop()
	last := <-at
	for i, least := range []time.Duration{100, 200, 250, 250} {
		now := <-at
		assert.GreaterOrEqual(t, now.Sub(last), (least-2)*time.Millisecond, "before delivery %d", i+2)
		last = now
	}
}

// Dead-lettering before the limit publishes a copy with the cause, and removes the original.
func TestDeadLetterIsACopy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			ch := rawChannel(t, url)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			s := serve(t, profile{quorum: quorum}.source(b, queue), settle.Options{MaxAttempts: 5, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if d.Attempt == 2 {
					return settle.DeadLetter(errors.New("no such customer"))
				}
				return settle.Retry(errFault)
			})
			s.opened(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m"), MessageId: "id", Headers: amqp.Table{"mine": int16(7)}})
			d := drain(t, ch, dead, 1)[0]
			s.stop()
			assert.Equal(t, "m", string(d.Body))
			assert.Equal(t, "id", d.MessageId)
			assert.Equal(t, int16(7), d.Headers["mine"])
			assert.Equal(t, "no such customer", d.Headers[settle.HeaderDeadCause])
			assert.EqualValues(t, 2, d.Headers[settle.HeaderDeadAttempt])
			assert.Equal(t, `rabbit: queue "`+queue+`"`, d.Headers[settle.HeaderDeadSource])
			assert.NotContains(t, d.Headers, CountHeader)
			assert.NotContains(t, d.Headers, "x-death")
			assert.Zero(t, ready(t, ch, queue)+ready(t, ch, dead))
		}
	})
}

// A dropped message goes to the queue's own dead-letter exchange. So does a dead letter when
// Options.DeadLetter is unset.
func TestDropFollowsTheQueuesOwnExchange(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		queue := unique(t, url, "q")
		dropped := unique(t, url, "dropped")
		_, err := ch.QueueDeclare(dropped, true, false, false, false, nil)
		require.NoError(t, err)
		source := &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Settings: Queue{DeadLetter: &DeadLetterRoute{Key: dropped}}}
		s := serve(t, source, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if string(d.Body) == "drop" {
				return settle.Drop(errFault)
			}
			return settle.DeadLetter(errFault)
		})
		s.opened(1)
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("drop")}, amqp.Publishing{Body: []byte("dead")}, amqp.Publishing{Body: []byte("dead")})
		for _, d := range drain(t, ch, dropped, 3) {
			deaths := Deaths(&settle.Delivery{Headers: settle.Headers(d.Headers)})
			require.Len(t, deaths, 1)
			assert.Equal(t, "rejected", deaths[0].Reason)
		}
		s.stop()
		assert.Zero(t, s.noticed(settle.NoticeWeakened))
	})
}

// A classic queue does not count deliveries, so without MaxAttempts every delivery is attempt 1.
func TestClassic_UncountedWithoutLimit(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		var seen callLog
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if seen.next(d) < 4 {
				return settle.Retry(errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		publishTo(t, rawChannel(t, url), queue, amqp.Publishing{})
		s.awaitSettled(4)
		s.stop()
		assert.Equal(t, []int{1, 1, 1, 1}, seen.attempts())
	})
}

// The count header may be an integer of any AMQP type. Any other value is logged and ignored, and
// the message is still handled.
func TestCounterOfAnyType(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			var seen callLog
			s := serve(t, profile{quorum: quorum}.source(b, queue), settle.Options{MaxAttempts: 9, DeadLetter: dead, Prefetch: 100}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				seen.next(d)
				return settle.Ack()
			})
			s.opened(1)
			values := []any{
				int8(2), uint8(2), int16(2), uint16(2), int32(2), uint32(2), int64(2),
				"2", []byte("2"), 2.0, float32(2), true,
				amqp.Decimal{Value: 2},
				time.Unix(2, 0),
				amqp.Table{"n": int64(2)},
				[]any{int64(2)},
				nil, int64(-2),
			}
			ch := rawChannel(t, url)
			for i, v := range values {
				publishTo(t, ch, queue, amqp.Publishing{Body: []byte(strconv.Itoa(i)), Headers: amqp.Table{CountHeader: v}})
			}
			s.awaitSettled(len(values))
			s.stop()
			for _, d := range seen.deliveries() {
				i, _ := strconv.Atoi(string(d.Body))
				want := 1
				if i < 7 {
					want = 3
				}
				assert.Equal(t, want, d.Attempt, "%T", values[i])
			}
			assert.Contains(t, s.log.String(), "not a whole number")
		}
	})
}

// A consumer of a dead-letter queue handles every message in it. The count header from the first
// queue is ignored. From 4.0 on, the server's delivery count carries over between quorum queues, so
// a message that is already past MaxAttempts gets one last attempt.
func TestDeadLetters_FreshAttempts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			ch := rawChannel(t, url)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			last := unique(t, url, "last")
			remove(t, url, queue+".retry")
			var seen callLog
			second := serve(t, profile{quorum: quorum}.source(b, dead), settle.Options{MaxAttempts: 2, DeadLetter: last}, alwaysRetry(&seen))
			second.opened(1)
			// The first consumer spends attempts through both copies and server-counted retries.
			first := serve(t, profile{quorum: true, delay: WaitQueue{}}.source(b, queue), settle.Options{MaxAttempts: 5, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if d.Attempt < 2 && string(d.Body) == "both" {
					return settle.RetryAfter(time.Millisecond, errFault)
				}
				if d.Attempt == 5 && string(d.Body) == "server" {
					return settle.Drop(errFault) // the server dead-letters it
				}
				return settle.Retry(errFault)
			})
			first.opened(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("server")}, amqp.Publishing{Body: []byte("both")})
			drain(t, ch, last, 2)
			first.stop()
			second.stop()
			count := map[string]int{}
			for _, d := range seen.deliveries() {
				count[string(d.Body)]++
				assert.LessOrEqual(t, d.Attempt, 2)
			}
			want := map[string]int{"server": 2, "both": 2}
			if quorum && dialServer(t, url).version.atLeast(4, 0) {
				want["server"] = 1
			}
			assert.Equal(t, want, count)
		}
	})
}

// A message dead-lettered by another quorum queue can arrive with a delivery count above the new
// queue's limit, and the server would drop it on any requeue. It must survive a retry, a release,
// and a stop before any handler saw it.
func TestQuorum_KeepsMessagePastLimit(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		dead, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(2)})
		queue := unique(t, url, "source")
		_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{
			"x-queue-type": "quorum", "x-delivery-limit": int64(3), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead,
		})
		require.NoError(t, err)
		for _, id := range []string{"retried", "released", "unseen"} {
			publishTo(t, ch, queue, amqp.Publishing{MessageId: id})
			for range 4 {
				var d amqp.Delivery
				eventually(t, func() (ok bool) {
					d, ok, err = ch.Get(queue, false)
					return ok || err != nil
				}, "the message is delivered")
				require.NoError(t, err)
				require.NoError(t, d.Reject(true))
			}
		}
		eventually(t, func() bool { return ready(t, ch, dead) == 3 }, "all messages are dead-lettered")

		c, err := (&QuorumQueue{Broker: b, Queue: dead}).Open(within(t), registration(0, ""))
		require.NoError(t, err)
		got := receive(t, c, 2)
		eventually(t, func() bool { return ready(t, ch, dead) == 0 }, "the server has delivered all messages")
		require.NoError(t, c.Stop(within(t)))
		require.NoError(t, settleOne(t, c, got[0], settle.Verdict{Action: settle.ActionRetry}))
		require.NoError(t, settleOne(t, c, got[1], settle.Verdict{Action: settle.ActionRelease}))
		require.NoError(t, c.Close(within(t)))
		eventually(t, func() bool { return ready(t, ch, dead) == 3 }, "all messages are back in the queue")
	})
}
