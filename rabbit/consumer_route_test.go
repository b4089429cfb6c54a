package rabbit

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
)

// poison is a body that acksOrders cannot decode.
var poison = amqp.Publishing{MessageId: "poison", Body: []byte(`{"ID":"7"}`)}

var acksOrders = settle.JSON(func(context.Context, struct{ ID int }, *settle.Delivery) settle.Outcome { return settle.Ack() })

// onEachServer runs a test in parallel on the given servers.
func onEachServer(t *testing.T, test func(t *testing.T, url string), servers ...services.Service) {
	t.Parallel()
	for _, server := range servers {
		t.Run(string(server), func(t *testing.T) {
			olderServers.Declare(t, string(server))
			t.Parallel()
			test(t, services.URL(t, server))
		})
	}
}

// awaitAcks waits until n messages are acknowledged.
func (s *service) awaitAcks(n int) {
	s.t.Helper()
	eventually(s.t, func() bool {
		others := func(e settle.Settled) bool { return e.Err != nil || e.Verdict.Action != settle.ActionAck }
		return len(slices.DeleteFunc(s.awaitSettled(0), others)) >= n
	}, "the messages are acknowledged")
}

// consumeAll is drain for any queue: one with a single active consumer may reject basic.get.
func consumeAll(t *testing.T, ch *amqp.Channel, queue string, n int) (got []amqp.Delivery) {
	t.Helper()
	deliveries, err := ch.Consume(queue, "", true, false, false, false, nil)
	require.NoError(t, err)
	for ctx := within(t); len(got) < n; {
		select {
		case d := <-deliveries:
			got = append(got, d)
		case <-ctx.Done():
			require.Failf(t, "messages are missing", "queue %s had %d of %d", queue, len(got), n)
		}
	}
	return got
}

// routedQueue declares a queue that dead-letters to another one, and returns both.
func routedQueue(t *testing.T, url, kind string) (queue, theirs string, ch *amqp.Channel) {
	theirs, _ = rawQueue(t, url, nil)
	queue, ch = rawQueue(t, url, amqp.Table{"x-queue-type": kind, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": theirs})
	return queue, theirs, ch
}

// There are more dead letters than the prefetch holds.
func TestDeadLetter_StaysWithoutDestination(t *testing.T) {
	onEachServer(t, func(t *testing.T, url string) {
		for name, args := range map[string]amqp.Table{
			"classic":          nil,
			"quorum":           quorumArgs(),
			"single active":    {"x-queue-type": "quorum", "x-single-active-consumer": true},
			"missing exchange": {"x-dead-letter-exchange": newName()},
			"missing queue":    {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "nowhere"}, // short, so that the server's reply has it
		} {
			t.Run(name, func(t *testing.T) {
				if name == "single active" || name == "missing queue" {
					services.Extended(t)
				}
				const n = 10
				queue, ch := rawQueue(t, url, args)
				publishTo(t, ch, queue, append(slices.Repeat([]amqp.Publishing{poison}, n), amqp.Publishing{Body: []byte(`{"ID":8}`)})...)
				var seen callLog
				s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue}, settle.Options{Prefetch: 2},
					func(ctx context.Context, d *settle.Delivery) settle.Outcome {
						seen.next(d)
						return acksOrders(ctx, d)
					})
				s.awaitAcks(1)
				assert.ErrorIs(t, s.notice(settle.NoticeRefused).Err, settle.ErrNoDeadLetter)
				s.stop()
				assert.Contains(t, s.log.String(), "settle.NoDeadLetter")
				assert.Len(t, seen.deliveries(), n+1, "each message runs once")
				for _, d := range consumeAll(t, ch, queue, n) {
					assert.Equal(t, poison.Body, d.Body)
				}
			})
		}
	}, services.Rabbit, services.Rabbit40, services.Rabbit310)
}

// Each way of returning the message is used more often than the delivery limit allows.
func TestDeadLetter_WithoutDestinationOutlastsReturns(t *testing.T) {
	services.Extended(t)
	const limit = 2
	deadLetter := settle.Verdict{Action: settle.ActionDeadLetter}
	onEachServer(t, func(t *testing.T, url string) {
		for _, single := range []bool{false, true} {
			queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", limitArgument: int64(limit), "x-single-active-consumer": single})
			publishTo(t, ch, queue, poison)
			q := &QuorumQueue{Broker: newBroker(t, url), Queue: queue}
			for round := range 2 * (limit + 2) {
				c, err := q.Open(within(t), registration(0, ""))
				require.NoError(t, err)
				d := receive(t, c, 1)[0]
				require.ErrorIs(t, settleOne(t, c, d, deadLetter), settle.ErrNoDeadLetter)
				if round < limit+2 { // a crash
					require.NoError(t, c.(*consumer).ch.Close())
				} else {
					require.NoError(t, c.Stop(within(t)))
					require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionRelease}))
				}
				require.NoError(t, c.Close(within(t)))
			}

			q.ConsumerTimeout = time.Nanosecond // each delivery is about to reach it
			c, err := q.Open(within(t), registration(0, ""))
			require.NoError(t, err)
			for range limit + 2 {
				refused, ok := errors.AsType[*settle.RefusedError](settleOne(t, c, receive(t, c, 1)[0], deadLetter))
				require.True(t, ok)
				assert.True(t, refused.PutOff)
			}
			require.NoError(t, c.Close(within(t)))
			assert.Equal(t, poison.Body, consumeAll(t, ch, queue, 1)[0].Body)
		}
	}, services.Rabbit, services.Rabbit40)
}

func TestDeadLetter_FollowsTheQueuesExchange(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	existing, theirs, ch := routedQueue(t, url, "classic")
	route := Queue{DeadLetter: &DeadLetterRoute{Key: theirs}}
	jobs := b.Jobs(unique(t, url, "jobs"))
	jobs.Delay = nil
	jobs.Settings = route
	for _, source := range []settle.Source{
		&ClassicQueue{Broker: b, Queue: existing},
		&QuorumQueue{Broker: b, Queue: unique(t, url, "own"), DeclareTopology: true, Settings: route},
		jobs,
	} {
		s := serve(t, source, settle.Options{MaxAttempts: 2}, alwaysRetry(new(callLog)))
		s.opened(1)
		publishTo(t, ch, source.Place().Queue, poison)
		assert.Equal(t, "rejected", drain(t, ch, theirs, 1)[0].Headers["x-first-death-reason"])
		s.stop()
		assert.Zero(t, s.noticed(settle.NoticeRefused)+s.noticed(settle.NoticeWeakened))
	}
}

func TestDeadLetter_FollowsThePolicysExchange(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "dlx", "^q$", `{"dead-letter-exchange":"","dead-letter-routing-key":"theirs","delivery-limit":3}`)
	ch := rawChannel(t, a.url)
	for _, name := range []string{"q", "theirs"} {
		_, err := ch.QueueDeclare(name, true, false, false, false, quorumArgs())
		require.NoError(t, err)
	}
	managed, _ := testBroker(t, a.url, a.withManagement())
	for name, c := range map[string]struct {
		broker     *Broker
		deadLetter string
	}{"NoDeadLetter": {newBroker(t, a.url), settle.NoDeadLetter}, "management API": {managed, ""}} {
		t.Run(name, func(t *testing.T) {
			q := &QuorumQueue{Broker: c.broker, Queue: "q"}
			s := serve(t, q, settle.Options{DeadLetter: c.deadLetter}, settle.JSON(func(context.Context, struct{ ID int }, *settle.Delivery) settle.Outcome {
				return settle.Retry(errFault)
			}))
			publishTo(t, ch, "q", poison)
			assert.Equal(t, "rejected", drain(t, ch, "theirs", 1)[0].Headers["x-first-death-reason"])
			publishTo(t, ch, "q", amqp.Publishing{Body: []byte("{}")})
			assert.Equal(t, "delivery_limit", drain(t, ch, "theirs", 1)[0].Headers["x-first-death-reason"])
			s.stop()
		})
	}
	config := startError(t, &QuorumQueue{Broker: managed, Queue: "q", UseExisting: true}, settle.Options{MaxAttempts: 3})
	assert.Contains(t, config.Fix, "settle.NoDeadLetter", "the management API does not decide a start")
}

func TestMaxAttempts_NeedsADestination(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	plain, _ := rawQueue(t, url, nil)
	misrouted, _ := rawQueue(t, url, amqp.Table{"x-dead-letter-exchange": newName()})
	missing := unique(t, url, "new")
	for _, source := range []settle.Source{
		&ClassicQueue{Broker: b, Queue: plain},
		&ClassicQueue{Broker: b, Queue: misrouted},
		&QuorumQueue{Broker: b, Queue: plain, UseExisting: true},
		&QuorumQueue{Broker: b, Queue: missing, DeclareTopology: true},
	} {
		config := startError(t, source, settle.Options{MaxAttempts: 2})
		assert.Equal(t, "MaxAttempts", config.Setting)
		assert.Contains(t, config.Fix, "Options.DeadLetter to a queue")
		assert.Contains(t, config.Fix, "settle.NoDeadLetter")

		// The queue would be missing its route if the failed start had declared it.
		o := settle.Options{MaxAttempts: 2, DeadLetter: plain}
		if source.Place().Queue != missing {
			o.DeadLetter = settle.NoDeadLetter
		}
		s := serve(t, source, o, alwaysRetry(new(callLog)))
		s.opened(1)
		publishTo(t, rawChannel(t, url), source.Place().Queue, poison)
		s.awaitDeadLettered(1)
		s.stop()
	}
}

func TestNoDeadLetter_DeclaresNoRoute(t *testing.T) {
	b, _ := testBroker(t, "amqp://"+unusedAddr(t), nil)
	jobs := b.Jobs("q")
	jobs.Delay = nil
	for _, q := range []*QuorumQueue{jobs, {Broker: b, Queue: "q", DeclareTopology: true}} {
		topology, err := q.Topology(settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter})
		require.NoError(t, err)
		require.Len(t, topology.Queues, 1)
		args := topology.Queues[0].arguments(version{4, 3, 0})
		assert.Equal(t, amqp.Table{"x-queue-type": "quorum", limitArgument: int64(2 + topology.Queues[0].spare)}, args)
	}
}

// The verdict of an interrupted message applies to its mark, which is in a queue without the route.
func TestNoDeadLetter_WithMaxCrashesReachesTheExchange(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, theirs, ch := routedQueue(t, url, "classic")
	removeByName(t, url, queue+crashSuffix)
	for _, outcome := range []settle.Outcome{settle.DeadLetter(errFault), settle.Drop(errFault), settle.Retry(errFault)} {
		publishTo(t, ch, queue, poison)
		interrupting := rawChannel(t, url)
		_, _, err := interrupting.Get(queue, false)
		require.NoError(t, errors.Join(err, interrupting.Close()))
		var seen callLog
		o := settle.Options{MaxAttempts: 1, MaxCrashes: 3, DeadLetter: settle.NoDeadLetter}
		s := serve(t, &QuorumQueue{Broker: newBroker(t, url), Queue: queue, UseExisting: true}, o, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			seen.next(d)
			return outcome
		})
		assert.Equal(t, poison.Body, drain(t, ch, theirs, 1)[0].Body)
		s.stop()
		require.Len(t, seen.deliveries(), 1)
		assert.Equal(t, 1, seen.deliveries()[0].Crashes)
	}
}

func TestNoDeadLetter_InAnApp(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, theirs, ch := routedQueue(t, url, "quorum")
	removeByName(t, url, queue+crashSuffix)
	b := newBroker(t, url)
	q := b.Jobs(queue)
	q.Delay = WaitQueue{} // declaring all levels is slow
	removeByName(t, url, queue+waitSuffix)
	a := app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler)})
	a.Runtime.StartTimeout = patience
	a.Consume(q, 1, acksOrders, app.With(settle.Options{DeadLetter: settle.NoDeadLetter, MaxCrashes: 3}))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	result := make(chan error, 1)
	go func() { result <- a.Run(ctx) }()
	publishTo(t, ch, queue, poison)
	assert.Equal(t, "rejected", drain(t, ch, theirs, 1)[0].Headers["x-first-death-reason"])
	stop()
	require.NoError(t, <-result)
	at := b.declarer(b.consuming)
	defer at.close()
	for _, name := range []string{queue + ".dead", settle.NoDeadLetter} {
		assert.True(t, isCode(at.hasQueue(within(t), "", name), amqp.NotFound), name)
	}
}

// The queue's arguments are those that a version without a default dead-letter queue declares.
func TestJobs_HasItsOwnDeadLetterQueue(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	q := newBroker(t, url).Jobs(unique(t, url, "q"))
	q.Delay = nil // declaring all levels is slow
	removeByName(t, url, q.Queue+".dead")
	require.NoError(t, q.Prepare(within(t), settle.Options{}))
	ch := rawChannel(t, url)
	assert.Zero(t, ready(t, ch, q.Queue+".dead"), "Prepare declares it")
	_, err := ch.QueueDeclare(q.Queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum", limitArgument: int64(-1)})
	require.NoError(t, err)

	for name, register := range map[string]func(*settle.Runtime){
		"invalid JSON": func(rt *settle.Runtime) { rt.Handle(q, acksOrders, settle.Options{}) },
		"last attempt": func(rt *settle.Runtime) { rt.Handle(q, alwaysRetry(new(callLog)), settle.Options{MaxAttempts: 2}) },
		"batch": func(rt *settle.Runtime) {
			rt.HandleBatch(q, func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
				return slices.Repeat([]settle.Outcome{settle.DeadLetter(errFault)}, len(batch))
			}, settle.Options{})
		},
	} {
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartTimeout: patience, DrainTimeout: patience}
		register(rt)
		go func() { _ = rt.Run(t.Context()) }() // Shutdown returns the result
		publishTo(t, ch, q.Queue, poison)
		assert.Equal(t, poison.Body, drain(t, ch, q.Queue+".dead", 1)[0].Body, name)
		require.NoError(t, rt.Shutdown(within(t)))
	}
}

func TestBroadcastQueue_DropsDeadLetters(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	key := newName()
	q := &BroadcastQueue{Broker: newBroker(t, url), Bindings: []Binding{{Exchange: "amq.direct", Key: key}}}
	s := serve(t, q, settle.Options{MaxAttempts: 2}, acksOrders)
	s.opened(1)
	require.NoError(t, rawChannel(t, url).Publish("amq.direct", key, false, false, poison))
	s.awaitDeadLettered(1)
	s.stop()
	assert.Zero(t, s.noticed(settle.NoticeRefused))
}
