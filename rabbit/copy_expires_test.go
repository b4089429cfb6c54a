package rabbit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A message's expiry applies in its own queue and to its retry copies. It is dropped once the
// message is dead-lettered.
func TestExpires_AppliesUntilDeadLettered(t *testing.T) {
	at := time.UnixMilli(time.Now().Add(time.Hour).UnixMilli())
	from := func(queue, reason string) []any { return []any{amqp.Table{"queue": queue, "reason": reason}} }
	for name, c := range map[string]struct {
		headers amqp.Table
		expires bool
	}{
		"published here":                    {amqp.Table{settle.HeaderExpires: at.UnixMilli()}, true},
		"published without":                 {nil, false},
		"out of its wait queue":             {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: from("orders.retry.500", "expired")}, true},
		"back from a retry topology":        {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: append(from("wait", "expired"), from("orders", "rejected")...)}, true},
		"expired in another queue":          {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: from("invoices", "expired")}, false},
		"given up by another queue":         {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: from("invoices", "delivery_limit")}, false},
		"dead-lettered by an older release": {amqp.Table{settle.HeaderExpires: at.UnixMilli(), settle.HeaderDeadSource: `rabbit: queue "invoices"`}, false},
		"a header of somebody else's":       {amqp.Table{settle.HeaderExpires: "soon"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			m := copyMaker{queue: "orders", countHeader: CountHeader}
			d := &amqp.Delivery{Headers: c.headers, RoutingKey: "orders", Expiration: "3600000"}
			want := time.Time{}
			if c.expires {
				want = at
			}
			assert.Equal(t, want, m.expires(d.Headers))
			again := m.retry(d, 1)
			assert.Equal(t, want, m.expires(again.Headers), "a retry keeps the expiry")
			assert.Empty(t, again.Expiration, "the server would treat an expiration as the end of a delay")
			assert.NotContains(t, m.dead(d, 1, nil).Headers, settle.HeaderExpires)
		})
	}
}

// A message that expires in a quorum queue with MaxAttempts goes to the dead-letter queue. It does
// not expire there, and only a redrive that selects its cause runs it.
func TestExpires_DeadLettersOnServer(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		queue := unique(t, server, "q")
		source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}
		options := settle.Options{MaxAttempts: 3, DeadLetter: queue + ".dead"}
		topology, err := source.Topology(options)
		require.NoError(t, err)
		require.NoError(t, b.Declare(within(t), topology))
		p := &Publisher{Broker: b, RoutingKey: queue}
		require.NoError(t, p.Publish(within(t), settle.Message{Body: []byte("late"), Expires: time.Millisecond}))
		raw := rawChannel(t, server)
		eventually(t, func() bool { return ready(t, raw, options.DeadLetter) == 1 }, "the message is a dead letter")

		handled := make(chan *settle.Delivery, 1)
		serve(t, source, options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			handled <- d
			return settle.Ack()
		})
		dead := b.DeadLetters(options.DeadLetter)
		letters, _, err := deadletter.List(within(t), dead, deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, letters, 1)
		assert.Equal(t, "expired", letters[0].Cause)
		result, err := deadletter.Redrive(within(t), dead, deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		require.Equal(t, deadletter.Result{Expired: 1}, result)
		_, err = deadletter.Redrive(within(t), dead, deadletter.Filter{Cause: "expired"}, deadletter.Options{})
		require.NoError(t, err)
		select {
		case d := <-handled:
			assert.Equal(t, "late", string(d.Body))
			assert.True(t, d.Expires.IsZero())
		case <-time.After(patience):
			require.Fail(t, "the redriven message did not reach the handler")
		}
	})
}

// expiring publishes a message that expires after ttl, as settle or as another client does.
func expiring(t *testing.T, b *Broker, raw *amqp.Channel, queue string, foreign bool, ttl time.Duration) {
	t.Helper()
	if foreign {
		publishTo(t, raw, queue, amqp.Publishing{Expiration: strconv.FormatInt(ttl.Milliseconds(), 10)})
		return
	}
	require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{Expires: ttl}))
}

// outlives returns a handler that returns outcome once ttl has passed, and acks any further delivery.
func outlives(ttl time.Duration, calls *callLog, outcome settle.Outcome) settle.Handler {
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if calls.next(d) > 1 {
			return settle.Ack()
		}
		time.Sleep(ttl + 5*time.Millisecond)
		return outcome
	}
}

// shortTTL may pass before the first delivery on a busy machine, so the tests allow zero runs.
const shortTTL = 300 * time.Millisecond

func TestExpires_EndsAMessageThatReturnsThroughARetryTopology(t *testing.T) {
	eachLoop(t, func(t *testing.T, l loop) {
		var calls callLog
		s := serve(t, l.source, settle.Options{MaxAttempts: 1, DeadLetter: l.dead}, outlives(0, &calls, settle.Ack()))
		s.opened(1)
		// Without the expiration property, only the consumer can find that it has expired.
		publishTo(t, l.raw, l.queue, amqp.Publishing{Headers: amqp.Table{settle.HeaderExpires: time.Now().UnixMilli()}})
		eventually(t, func() bool { return ready(t, l.raw, l.dead) == 1 || len(calls.deliveries()) > 0 }, "the message has left the loop")
		require.Empty(t, calls.deliveries())

		result, err := deadletter.Redrive(within(t), l.source.DeadLetters(l.dead), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, deadletter.Result{Expired: 1}, result)
	})
}

func TestExpires_DiscardsAReturnWithoutDeadLetterQueue(t *testing.T) {
	services.Extended(t)
	eachLoop(t, func(t *testing.T, l loop) {
		var calls callLog
		s := serve(t, l.source, settle.Options{DeadLetter: settle.NoDeadLetter}, outlives(0, &calls, settle.Ack()))
		s.opened(1)
		publishTo(t, l.raw, l.queue, amqp.Publishing{Headers: amqp.Table{settle.HeaderExpires: time.Now().UnixMilli()}})
		s.awaitSettled(2)
		s.stop()
		assert.Empty(t, calls.deliveries())
		assert.Len(t, s.awaitSettled(2), 2)
		assert.Zero(t, ready(t, l.raw, l.queue))
	})
}

// The handler drops the message in time, and it expires in the wait queue of the loop.
func TestExpires_AppliesAfterAWaitInARetryTopology(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, foreign := range []bool{false, true} {
		t.Run(fmt.Sprint("foreign ", foreign), func(t *testing.T) {
			t.Parallel()
			l := newLoop(t, services.URL(t, services.Rabbit), Classic, shortTTL+50*time.Millisecond)
			var calls callLog
			s := serve(t, l.source, settle.Options{MaxAttempts: 5, DeadLetter: l.dead}, outlives(0, &calls, settle.Drop(nil)))
			s.opened(1)
			expiring(t, l.source.Broker, l.raw, l.queue, foreign, shortTTL)
			eventually(t, func() bool { return ready(t, l.raw, l.dead) == 1 || len(calls.deliveries()) > 1 }, "the message has left the loop")
			assert.LessOrEqual(t, len(calls.deliveries()), 1)
		})
	}
}

func TestExpiration_OfAnotherClientSurvivesCopies(t *testing.T) {
	t.Parallel()
	for name, outcome := range map[string]settle.Outcome{
		"retry":         settle.Retry(errors.New("failed")),
		"delayed retry": settle.RetryAfter(time.Millisecond, errors.New("failed")),
		"snooze":        settle.Snooze(time.Millisecond),
	} {
		for _, ttl := range []time.Duration{0, shortTTL} {
			t.Run(fmt.Sprint(name, " ", ttl), func(t *testing.T) {
				if name != "delayed retry" {
					services.Extended(t)
				}
				t.Parallel()
				server := services.URL(t, services.Rabbit)
				b, _ := testBroker(t, server, nil)
				queue := unique(t, server, "q")
				removeByName(t, server, queue+waitSuffix)
				source := &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: WaitQueue{}}
				var calls callLog
				s := serve(t, source, settle.Options{MaxAttempts: 5, DeadLetter: unique(t, server, "dead")}, outlives(ttl, &calls, outcome))
				s.opened(1)
				expiring(t, b, rawChannel(t, server), queue, true, ttl)
				if s.awaitSettled(1)[0].Verdict.Action == settle.ActionDrop && ttl > 0 {
					return // it expired before its first run
				}
				expired := func(e settle.Settled) bool { return errors.Is(e.Verdict.Cause, settle.ErrExpired) }
				assert.True(t, slices.ContainsFunc(s.awaitSettled(2), expired), "two settlers can report in either order")
				assert.Len(t, calls.deliveries(), 1)
			})
		}
	}
}

// The expiry belongs to the delay queue, also after the message has passed that queue a second time.
func TestExpires_DoesNotApplyBehindADelayQueue(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, server string) {
		l := newLoop(t, server, Classic, time.Millisecond)
		var calls callLog
		outcomes := []settle.Outcome{settle.Drop(nil), settle.Retry(errors.New("failed")), settle.Drop(nil), settle.Ack()}
		s := serve(t, l.source, settle.Options{MaxAttempts: 5, DeadLetter: l.dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			return outcomes[(calls.next(d)-1)%len(outcomes)]
		})
		s.opened(1)
		for i, foreign := range []bool{false, true} {
			expiring(t, l.source.Broker, l.raw, l.wait, foreign, time.Millisecond)
			s.awaitSettled((i + 1) * len(outcomes))
		}
		assert.Equal(t, []int{1, 2, 3, 4, 1, 2, 3, 4}, calls.attempts())
	})
}

// The consumer rejects a message that has expired in its prefetch or in a wait queue, so the server
// records no expiry.
func TestRedrive_LeavesAMessageThatTheConsumerFoundExpired(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		queue := unique(t, server, "q")
		name := unique(t, server, "dead")
		source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}
		s := serve(t, source, settle.Options{MaxAttempts: 3, DeadLetter: name}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Drop(nil) })
		s.opened(1)
		raw := rawChannel(t, server)
		publishTo(t, raw, queue, amqp.Publishing{Headers: amqp.Table{settle.HeaderExpires: time.Now().UnixMilli()}})
		publishTo(t, raw, queue, amqp.Publishing{Body: []byte("dropped in time"), Expiration: "3600000"})
		eventually(t, func() bool { return ready(t, raw, name) == 2 }, "both are dead letters")
		s.stop()

		result, err := deadletter.Redrive(within(t), b.DeadLetters(name), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, deadletter.Result{Done: 1, Expired: 1}, result)
		assert.Equal(t, "dropped in time", string(drain(t, raw, queue, 1)[0].Body))
		result, err = deadletter.Redrive(within(t), b.DeadLetters(name), deadletter.Filter{Cause: "expired"}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, deadletter.Result{Done: 1}, result)
	})
}

// A plain source retries by requeue, so the server's own deadline must hold.
func TestExpiration_OfAnotherClientSurvivesARequeue(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, server string) {
		for _, kind := range []QueueKind{Classic, Quorum} {
			t.Run(kind.String(), func(t *testing.T) {
				if kind == Classic {
					services.Extended(t)
				}
				t.Parallel()
				b, _ := testBroker(t, server, nil)
				dead, _ := rawQueue(t, server, nil)
				queue, raw := rawQueue(t, server, amqp.Table{"x-queue-type": kind.String(), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
				var source settle.Source = &ClassicQueue{Broker: b, Queue: queue}
				if kind == Quorum {
					source = &QuorumQueue{Broker: b, Queue: queue}
				}
				var calls callLog
				serve(t, source, settle.Options{}, outlives(shortTTL, &calls, settle.Retry(errors.New("failed")))).opened(1)
				expiring(t, b, raw, queue, true, shortTTL)
				eventually(t, func() bool { return ready(t, raw, dead) == 1 || len(calls.deliveries()) > 1 }, "the message has left the queue")
				assert.LessOrEqual(t, len(calls.deliveries()), 1)
			})
		}
	})
}
