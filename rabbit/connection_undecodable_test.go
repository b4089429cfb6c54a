package rabbit

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// manyHeaders returns n headers.
func manyHeaders(n int) amqp.Table {
	headers := make(amqp.Table, n)
	for i := range n {
		headers[fmt.Sprint(i)] = true
	}
	return headers
}

// undecodableMessages returns one message for each limit of amqp091-go. Its ID and body name the limit.
func undecodableMessages() (all []amqp.Publishing) {
	var tables any = true
	for range 33 {
		tables = amqp.Table{"t": tables}
	}
	for id, headers := range map[string]amqp.Table{
		"long list":    {"h": make([]any, 9000), "tenant": "a"},
		"long table":   {"h": manyHeaders(8193), "tenant": "a"},
		"deep lists":   {"h": nestedLists(33), "tenant": "a"},
		"deep tables":  {"h": tables, "tenant": "a"},
		"many headers": manyHeaders(9000),
	} {
		all = append(all, amqp.Publishing{MessageId: id, Body: []byte(id), Headers: headers})
	}
	return all
}

func listLetters(t *testing.T, b *Broker, queue string, query deadletter.Query) map[string]*deadletter.Letter {
	t.Helper()
	letters, _, err := deadletter.List(within(t), b.DeadLetters(queue), query)
	require.NoError(t, err)
	byID := make(map[string]*deadletter.Letter)
	for _, l := range letters {
		require.NotContains(t, byID, l.Message.ID)
		byID[l.Message.ID] = l
	}
	return byID
}

func TestUndecodable_IsDeadLetteredAndOthersContinue(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			queue, dead := unique(t, url, "q"), unique(t, url, "dead")
			other, ch := rawQueue(t, url, nil)
			var seen callLog
			record := func(_ context.Context, d *settle.Delivery) settle.Outcome {
				seen.next(d)
				return settle.Ack()
			}
			s := serve(t, profile{quorum: quorum}.source(b, queue), settle.Options{DeadLetter: dead}, record)
			neighbour := serve(t, &ClassicQueue{Broker: b, Queue: other}, settle.Options{}, acks)
			s.opened(1)
			neighbour.opened(1)

			bad := undecodableMessages()
			atLimit := amqp.Table{"list": make([]any, 8192), "deep": nestedLists(32)}
			publishTo(t, ch, queue, append(bad, amqp.Publishing{Headers: atLimit})...)
			s.awaitDeadLettered(len(bad))
			publishTo(t, ch, other, amqp.Publishing{})
			neighbour.awaitSettled(1)
			s.awaitSettled(len(bad) + 1)
			assert.Zero(t, s.noticed(settle.NoticeLost)+neighbour.noticed(settle.NoticeLost))

			letters := listLetters(t, b, dead, deadletter.Query{})
			require.Len(t, letters, len(bad))
			for id, l := range letters {
				assert.Equal(t, id, string(l.Message.Body))
				assert.Contains(t, l.Cause, "cannot decode")
			}
			long := letters["long list"]
			assert.Contains(t, long.Cause, `header "h"`)
			assert.Equal(t, "a", long.Message.Headers["tenant"])
			assert.Equal(t, []byte("\x01hA\x00\x00\x23\x28"+strings.Repeat("V", 9000)), long.Message.Headers["x-settle-undecodable"])

			_, err := deadletter.Redrive(within(t), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			s.awaitDeadLettered(2 * len(bad))
			require.Len(t, seen.deliveries(), 1, "no handler gets a message without its headers")
			assert.Len(t, seen.deliveries()[0].Headers["list"], 8192)

			archive := serve(t, profile{quorum: quorum}.source(b, dead), settle.Options{}, acks)
			eventually(t, func() bool { return ackCount(archive) == len(bad) }, "a consumer of the dead letters gets them")
		}
	})
}

func TestUndecodable_InDeadLetterQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, kind := range []string{"classic", "quorum"} {
			b, _ := testBroker(t, url, nil)
			dead, ch := rawQueue(t, url, amqp.Table{"x-queue-type": kind})
			queue, _ := rawQueue(t, url, amqp.Table{"x-queue-type": kind, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
			all := undecodableMessages()
			publishTo(t, ch, queue, all...)
			s := serve(t, &QuorumQueue{Broker: b, Queue: queue, UseExisting: true}, settle.Options{DeadLetter: settle.NoDeadLetter}, acks)
			eventually(t, func() bool { return ready(t, ch, dead) == len(all) }, "the server dead-letters them")
			s.stop()

			first := listLetters(t, b, dead, deadletter.Query{})
			second := listLetters(t, b, dead, deadletter.Query{})
			require.Len(t, first, len(all))
			require.Len(t, second, len(all))
			for id, l := range second {
				assert.Equal(t, first[id].ID, l.ID, id)
				assert.Equal(t, queue, l.To, id)
				assert.NotEmpty(t, l.Message.Headers["x-settle-undecodable"], id)
			}
			_, err := deadletter.Delete(within(t), b.DeadLetters(dead), deadletter.Filter{ID: second["long list"].ID}, deadletter.Options{})
			require.NoError(t, err)
			assert.Len(t, listLetters(t, b, dead, deadletter.Query{}), len(all)-1)
		}
	})
}

func TestUndecodable_ReplyFailsOnlyItsRequest(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	ch := rawChannel(t, url)
	r := &Requester{Broker: b, RoutingKey: startResponder(t, url, func(_ *settle.Delivery, d amqp.Delivery) {
		assert.NoError(t, ch.Publish("", d.ReplyTo, false, false, amqp.Publishing{CorrelationId: d.CorrelationId, Headers: amqp.Table{"h": make([]any, 9000)}}))
	})}
	_, err := r.Request(within(t), settle.Message{})
	assert.ErrorContains(t, err, `header "h"`)
	assert.NotErrorIs(t, err, settle.ErrSessionLost)
}

// replacing replaces bytes in each write.
type replacing struct {
	net.Conn
	from, to string
}

func (r replacing) Write(p []byte) (int, error) {
	return r.Conn.Write(bytes.ReplaceAll(p, []byte(r.from), []byte(r.to)))
}

// Other clients send a 64-bit integer as type L, which RabbitMQ 3.10 passes on.
func TestHeaders_TypeLIsAnInteger(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		queue, _ := rawQueue(t, url, nil)
		foreign, err := amqp.DialConfig(url, amqp.Config{Dial: func(network, address string) (net.Conn, error) {
			socket, err := net.Dial(network, address)
			return replacing{socket, "\x06numberl", "\x06numberL"}, err
		}})
		require.NoError(t, err)
		defer foreign.Close()
		ch, err := foreign.Channel()
		require.NoError(t, err)
		publishTo(t, ch, queue, amqp.Publishing{Headers: amqp.Table{"number": int64(-7)}})
		b, _ := testBroker(t, url, nil)
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks)
		assert.Equal(t, int64(-7), s.awaitSettled(1)[0].Delivery.Headers["number"])
	})
}

func TestHeaders_OverFrameMaxAreDelivered(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, kind := range []string{"classic", "quorum"} {
			b, _ := testBroker(t, url+"?frame_max=16384", nil)
			queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": kind})
			large := strings.Repeat("x", 100_000)
			publishTo(t, ch, queue, amqp.Publishing{Headers: amqp.Table{"h": large}})
			s := serve(t, &QuorumQueue{Broker: b, Queue: queue, UseExisting: true}, settle.Options{}, acks)
			assert.Equal(t, large, s.awaitSettled(1)[0].Delivery.Headers["h"])

			require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{Body: []byte(large)}))
			assert.Equal(t, large, string(s.awaitSettled(2)[1].Delivery.Body), "a body is still split into frames")
			assert.Zero(t, s.noticed(settle.NoticeLost))
		}
	})
}

// The server's x-death takes the headers past frame_max, so no copy can replace the dead letter.
func TestHeaders_OverFrameMaxInDeadLetterQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, kind := range []string{"classic", "quorum"} {
			b, _ := testBroker(t, url, nil)
			dead, ch := rawQueue(t, url, amqp.Table{"x-queue-type": kind})
			queue, _ := rawQueue(t, url, amqp.Table{"x-queue-type": kind, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
			large := strings.Repeat("x", 131_000)
			publishTo(t, ch, queue, amqp.Publishing{MessageId: "before"}, amqp.Publishing{MessageId: "large", Headers: amqp.Table{"h": large}}, amqp.Publishing{MessageId: "after"})
			s := serve(t, &QuorumQueue{Broker: b, Queue: queue, UseExisting: true}, settle.Options{},
				func(context.Context, *settle.Delivery) settle.Outcome { return settle.Drop(errFault) })
			eventually(t, func() bool { return ready(t, ch, dead) == 3 }, "the server dead-letters them")
			s.stop()

			filter := deadletter.Filter{AllowLoss: kind == "quorum"}
			if filter.AllowLoss {
				_, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
				require.ErrorIs(t, err, deadletter.ErrMayLoseData)
				assert.ErrorContains(t, err, "headers too large")
			}
			letters := listLetters(t, b, dead, deadletter.Query{Filter: filter})
			require.Len(t, letters, 3)
			assert.Equal(t, large, letters["large"].Message.Headers["h"])
			filter.ID = letters["large"].ID
			_, err := deadletter.Delete(within(t), b.DeadLetters(dead), filter, deadletter.Options{})
			require.NoError(t, err)
			assert.Len(t, listLetters(t, b, dead, deadletter.Query{}), 2)
		}
	})
}

func TestHeaders_CopyNearTheLimitStaysDecodable(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			queue, dead := unique(t, url, "q"), unique(t, url, "dead")
			remove(t, url, queue+waitSuffix)
			var seen callLog
			s := serve(t, profile{quorum: quorum, delay: WaitQueue{}}.source(b, queue), settle.Options{MaxAttempts: 3, DeadLetter: dead},
				func(_ context.Context, d *settle.Delivery) settle.Outcome {
					seen.next(d)
					return settle.RetryAfter(time.Millisecond, errFault)
				})
			s.opened(1)
			ch := rawChannel(t, url)
			sent := manyHeaders(8190)
			complete := func(got settle.Headers) {
				for name, value := range sent {
					require.Equal(t, value, got[name], name)
				}
			}
			publishTo(t, ch, queue, amqp.Publishing{MessageId: "1", Headers: sent})
			s.awaitDeadLettered(1)
			assert.Equal(t, []int{1, 2, 3}, seen.attempts())
			letter := listLetters(t, b, dead, deadletter.Query{})["1"]
			assert.Equal(t, errFault.Error(), letter.Cause)
			complete(letter.Message.Headers)

			_, err := deadletter.Redrive(within(t), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			s.awaitDeadLettered(2)
			for _, d := range seen.deliveries() {
				complete(d.Headers)
			}
			drain(t, ch, dead, 1) // with amqp091-go alone
		}
	})
}

func TestUndecodable_TooLargeToCopyStaysAndIsReported(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url+"?frame_max=8192", nil)
	queue, ch := rawQueue(t, url, nil)
	dead, _ := rawQueue(t, url, nil)
	publishTo(t, ch, queue, amqp.Publishing{MessageId: "bad", Headers: amqp.Table{"h": make([]any, 9000)}}, amqp.Publishing{})
	s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{DeadLetter: dead}, acks)
	eventually(t, func() bool { return s.noticed(settle.NoticeRefused) > 0 && ackCount(s) == 1 }, "one is reported, and the other handled")
	assert.Equal(t, "bad", s.notice(settle.NoticeRefused).Delivery.ID)
	s.stop()
	eventually(t, func() bool { return ready(t, ch, queue) == 1 }, "it stays in the queue")
}

func TestUndecodable_ReachesNoBatchOfJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue, ch := rawQueue(t, url, nil)
	dead := unique(t, url, "dead")
	remove(t, url, queue+crashSuffix)
	bad := undecodableMessages()
	publishTo(t, ch, queue, append(bad, amqp.Publishing{MessageId: "good"})...)
	jobs := b.Jobs(queue)
	jobs.Delay = nil
	handled := make(chan string, len(bad)+1)
	runtime := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	runtime.HandleBatch(jobs, func(_ context.Context, batch []*settle.Delivery) (out []settle.Outcome) {
		for _, d := range batch {
			handled <- d.ID
			out = append(out, settle.Ack())
		}
		return out
	}, settle.Options{BatchSize: 4, MaxAttempts: 3, MaxCrashes: 1, DeadLetter: dead})
	ctx, stop := context.WithCancel(within(t))
	done := make(chan error, 1)
	go func() { done <- runtime.Run(ctx) }()
	eventually(t, func() bool { return len(handled) > 0 }, "the good message is handled")
	drain(t, ch, dead, len(bad))
	stop()
	require.NoError(t, <-done)
	assert.Equal(t, "good", <-handled)
	assert.Empty(t, handled)
}

func TestUndecodable_WithoutDeadLetterQueueStaysAndIsReported(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, kind := range []string{"classic", "quorum"} {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": kind})
		publishTo(t, ch, queue, amqp.Publishing{MessageId: "bad", Headers: amqp.Table{"h": make([]any, 9000)}}, amqp.Publishing{})
		s := serve(t, &QuorumQueue{Broker: b, Queue: queue}, settle.Options{}, acks)
		eventually(t, func() bool { return s.noticed(settle.NoticeRefused) > 0 && ackCount(s) == 1 }, "one is reported, and the other handled")
		assert.Equal(t, "bad", s.notice(settle.NoticeRefused).Delivery.ID)
		s.stop()
		eventually(t, func() bool { return ready(t, ch, queue) == 1 }, "it stays in the queue")
	}
}
