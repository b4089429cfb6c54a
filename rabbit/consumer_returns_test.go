package rabbit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/services"
)

// loop is an existing queue whose dead-letter exchange leads back to it.
type loop struct {
	source      *QuorumQueue
	queue, dead string
	wait        string // empty if messages return directly
	raw         *amqp.Channel
}

// newLoop declares a loop that returns messages after ttl, or directly if ttl is zero.
func newLoop(t *testing.T, server string, kind QueueKind, ttl time.Duration) loop {
	t.Helper()
	b, _ := testBroker(t, server, nil)
	l := loop{queue: unique(t, server, "q"), dead: unique(t, server, "dead"), raw: rawChannel(t, server)}
	removeByName(t, server, l.queue+crashSuffix)
	args := amqp.Table{"x-queue-type": kind.String(), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": l.queue}
	if ttl > 0 {
		l.wait = unique(t, server, "wait")
		args["x-dead-letter-routing-key"] = l.wait
		_, err := l.raw.QueueDeclare(l.wait, true, false, false, false,
			amqp.Table{"x-message-ttl": ttl.Milliseconds(), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": l.queue})
		require.NoError(t, err)
	}
	_, err := l.raw.QueueDeclare(l.queue, true, false, false, false, args)
	require.NoError(t, err)
	l.source = b.Jobs(l.queue)
	l.source.Delay = nil // the wait queues are not needed
	return l
}

// eachLoop runs a test for each server version, queue type and length of the loop.
func eachLoop(t *testing.T, test func(*testing.T, loop)) {
	t.Parallel()
	for _, s := range []services.Service{services.Rabbit, services.Rabbit40, services.Rabbit310} {
		for _, kind := range []QueueKind{Classic, Quorum} {
			for _, ttl := range []time.Duration{0, time.Millisecond} {
				t.Run(fmt.Sprint(s, " ", kind, " ", ttl), func(t *testing.T) {
					if kind == Classic || ttl == 0 { // make test has one loop
						services.Extended(t)
					}
					olderServers.Declare(t, string(s))
					t.Parallel()
					test(t, newLoop(t, services.URL(t, s), kind, ttl))
				})
			}
		}
	}
}

func TestDrop_CountsEachReturnAsAnAttempt(t *testing.T) {
	eachLoop(t, func(t *testing.T, l loop) {
		var calls callLog
		s := serve(t, l.source, settle.Options{MaxAttempts: 6, MaxCrashes: 2, DeadLetter: l.dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if calls.next(d) > 6 {
				return settle.DeadLetter(errors.New("the loop does not end"))
			}
			return settle.Drop(nil)
		})
		s.opened(1)
		publishTo(t, l.raw, l.queue, amqp.Publishing{})
		s.awaitDeadLettered(1)

		assert.Equal(t, []int{1, 2, 3, 4, 5, 6}, calls.attempts())
		for i, d := range calls.deliveries()[1:] {
			assert.Zero(t, d.Crashes)
			assert.True(t, slices.ContainsFunc(Deaths(d), func(d Death) bool { return d.Reason == "rejected" && d.Count == i+1 }),
				"each drop is a basic.reject: %v", Deaths(d))
		}
		assert.Equal(t, settle.ErrTooManyAttempts.Error(), drain(t, l.raw, l.dead, 1)[0].Headers[settle.HeaderDeadCause])
		assert.Empty(t, s.runtime.Symptoms())
	})
}

// Retries and snoozes replace the message with copies, which count its earlier returns once.
func TestDrop_SharesTheLimitWithRetries(t *testing.T) {
	services.Extended(t)
	eachLoop(t, func(t *testing.T, l loop) {
		drop := settle.Drop(nil)
		outcomes := []settle.Outcome{drop, drop, settle.Snooze(time.Millisecond), drop, settle.Retry(errors.New("failed")), drop}
		var calls callLog
		s := serve(t, l.source, settle.Options{MaxAttempts: 5, DeadLetter: l.dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if n := calls.next(d); n <= len(outcomes) {
				return outcomes[n-1]
			}
			return settle.DeadLetter(errors.New("the loop does not end"))
		})
		s.opened(1)
		publishTo(t, l.raw, l.queue, amqp.Publishing{})
		s.awaitDeadLettered(1)
		assert.Equal(t, []int{1, 2, 3, 3, 4, 5}, calls.attempts())
	})
}

// Another reject would only repeat the loop, and an ack would lose the message.
func TestDrop_ParksAReturnPastTheLimitWithoutDeadLetterQueue(t *testing.T) {
	eachLoop(t, func(t *testing.T, l loop) {
		var calls callLog
		s := serve(t, l.source, settle.Options{MaxAttempts: 2, DeadLetter: settle.NoDeadLetter}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if calls.next(d) > 2 || string(d.Body) == "good" {
				return settle.Ack()
			}
			return settle.Drop(nil)
		})
		s.opened(1)
		publishTo(t, l.raw, l.queue, amqp.Publishing{})
		eventually(t, func() bool { return s.noticed(settle.NoticeRefused) > 0 || len(calls.deliveries()) > 2 }, "the message has left the loop")
		require.ErrorIs(t, s.notice(settle.NoticeRefused).Err, errReturned)
		publishTo(t, l.raw, l.queue, amqp.Publishing{Body: []byte("good")})
		eventually(t, func() bool { return len(calls.deliveries()) == 3 }, "other messages flow")
		s.stop()
		assert.Equal(t, []int{1, 2, 1}, calls.attempts())
		eventually(t, func() bool { return ready(t, l.raw, l.queue) == 1 }, "the message remains")
	})
}

// A shovel republishes a dead letter with its x-death, which then looks like a direct return.
func TestShovelledDeadLetter_RunsAgain(t *testing.T) {
	t.Parallel()
	for _, declared := range []bool{true, false} { // a route from a policy is unknown
		t.Run(fmt.Sprint("route declared ", declared), func(t *testing.T) {
			server := services.URL(t, services.Rabbit)
			b, _ := testBroker(t, server, nil)
			var args amqp.Table
			if declared {
				args = amqp.Table{"x-dead-letter-exchange": "amq.fanout"}
			}
			queue, raw := rawQueue(t, server, args)
			var calls callLog
			source := &QuorumQueue{Broker: b, Queue: queue, UseExisting: true}
			s := serve(t, source, settle.Options{MaxAttempts: 1, DeadLetter: settle.NoDeadLetter}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				calls.next(d)
				return settle.Ack()
			})
			publishTo(t, raw, queue, amqp.Publishing{Headers: amqp.Table{deathHeader: []any{amqp.Table{"queue": queue, "reason": "rejected", "count": int64(1)}}}})
			s.awaitSettled(1)
			assert.Equal(t, []int{1}, calls.attempts())
		})
	}
}

func TestIsMovedBack_DistinguishesAShovelFromAReturn(t *testing.T) {
	latest := map[string]any{"queue": "orders", "exchange": "shop"}
	for name, c := range map[string]struct {
		route    *DeadLetterRoute
		exchange string
		failures int
		want     bool
	}{
		"through the known route":          {&DeadLetterRoute{Exchange: "dlx"}, "dlx", 1, false},
		"past the known route":             {&DeadLetterRoute{Exchange: "dlx"}, "", 5, true},
		"past the known key":               {&DeadLetterRoute{Key: "orders.dead"}, "", 5, true},
		"through a policy's exchange":      {nil, "dlx", 1, false},
		"once, directly":                   {nil, "", 1, true},
		"once, by its original exchange":   {nil, "shop", 1, true},
		"twice, by a policy that loops it": {nil, "", 2, false},
	} {
		s := &settings{state: new(sourceState)}
		s.state.info.Store(&queueInfo{deadLetter: c.route})
		consumer := &consumer{settings: s, policy: policy{copyMaker: copyMaker{queue: "orders"}}}
		assert.Equal(t, c.want, consumer.isMovedBack(&amqp.Delivery{Exchange: c.exchange, RoutingKey: "orders"}, latest, c.failures), name)
	}
}

func TestLoop_ParksAMessageThatReachesNoHandler(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for name, headers := range map[string]amqp.Table{"malformed": {"h": nestedLists(maxFieldDepth + 1)}, "crashing": {backend.CrashHeader: int64(60)}} {
		t.Run(name, func(t *testing.T) {
			const limit = 3
			l := newLoop(t, url, Quorum, 0)
			s := serve(t, l.source, settle.Options{MaxAttempts: limit, MaxCrashes: 2, DeadLetter: settle.NoDeadLetter}, acks)
			s.opened(1)
			headers[countQueueHeader] = l.queue
			publishTo(t, l.raw, l.queue, amqp.Publishing{MessageId: name, Headers: headers})
			eventually(t, func() bool {
				require.LessOrEqual(t, len(s.awaitSettled(0)), limit)
				return s.noticed(settle.NoticeRefused) > 0
			}, "the message is parked")
			s.stop()
		})
	}
}

func TestDrop_IsPacedInALoopWithoutMaxAttempts(t *testing.T) {
	t.Parallel()
	l := newLoop(t, services.URL(t, services.Rabbit), Classic, 0)
	var calls callLog
	s := serve(t, l.source, settle.Options{DeadLetter: settle.NoDeadLetter}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if calls.next(d) > unpacedReturns+4 {
			return settle.Ack()
		}
		return settle.Drop(nil)
	})
	s.opened(1)
	began := time.Now()
	publishTo(t, l.raw, l.queue, poison)
	s.awaitAcks(1)
	assert.GreaterOrEqual(t, time.Since(began), (1+2+4+8)*firstPace)
	assert.Equal(t, []int{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}, calls.attempts())
}
