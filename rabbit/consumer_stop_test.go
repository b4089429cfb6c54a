package rabbit

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// eachCountingServer runs a test on the servers whose quorum queues count every return.
func eachCountingServer(t *testing.T, test func(t *testing.T, server services.Service)) {
	t.Parallel()
	for _, s := range []services.Service{services.Rabbit40, services.Rabbit310, services.Rabbit313, services.Rabbit42} {
		t.Run(string(s), func(t *testing.T) {
			if s != services.Rabbit40 {
				services.TestAll(t)
			}
			t.Parallel()
			test(t, s)
		})
	}
}

// deployment starts and stops services on one source, and records the deliveries that they handle.
type deployment struct {
	t       *testing.T
	source  settle.Source
	options settle.Options
	seen    callLog
	log     string // of the last service that was stopped
}

// stopSignal is a source that reports when the runtime has stopped its consumer.
type stopSignal struct {
	settle.Source
	settle.Consumer
	stopped func()
}

func (s *stopSignal) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := s.Source.Open(ctx, r)
	return &stopSignal{Consumer: c, stopped: s.stopped}, err
}

func (s *stopSignal) Stop(ctx context.Context) error {
	defer s.stopped()
	return s.Consumer.Stop(ctx)
}

// restart starts a service and ends it while its first handler runs. before may be nil.
func (p *deployment) restart(pause bool, before func()) {
	p.t.Helper()
	stopped := make(chan struct{})
	handled := len(p.seen.deliveries())
	source := &stopSignal{Source: p.source, stopped: sync.OnceFunc(func() { close(stopped) })}
	s := serve(p.t, source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		p.seen.next(d)
		<-stopped
		return settle.Ack()
	})
	eventually(p.t, func() bool { return len(p.seen.deliveries()) > handled }, "a handler runs")
	if before != nil {
		before()
	}
	if pause {
		require.NoError(p.t, s.runtime.Subscriptions()[0].Pause(within(p.t)))
	}
	s.stop()
	p.log = s.log.String()
}

// finish handles the rest and checks that each of the n messages was handled once.
func (p *deployment) finish(n int) {
	p.t.Helper()
	s := serve(p.t, p.source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		p.seen.next(d)
		return settle.Ack()
	})
	assert.Eventually(p.t, func() bool { return len(p.seen.deliveries()) >= n }, patience, 5*time.Millisecond)
	s.stop()
	require.ElementsMatch(p.t, numbers(0, n), ids(p.seen.deliveries()))
}

func (p *deployment) noAttemptSpent() {
	p.t.Helper()
	for _, d := range p.seen.deliveries() {
		require.Equal(p.t, 1, d.Attempt, "message %s", d.ID)
	}
}

func numbers(from, to int) (all []string) {
	for i := from; i < to; i++ {
		all = append(all, strconv.Itoa(i))
	}
	return all
}

func publishNumbers(t testing.TB, ch *amqp.Channel, queue string, from, to int) {
	t.Helper()
	var msgs []amqp.Publishing
	for _, id := range numbers(from, to) {
		msgs = append(msgs, amqp.Publishing{MessageId: id})
	}
	publishTo(t, ch, queue, msgs...)
}

func TestStop_KeepsPrefetchedMessages(t *testing.T) {
	services.Extended(t)
	eachCountingServer(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		for name, c := range map[string]struct {
			options   settle.Options
			elsewhere amqp.Table // the arguments of a queue that is declared elsewhere
			classic   bool       // consume the queue as a ClassicQueue
			pause     bool
			stops     int
		}{
			"attempt limit":      {options: settle.Options{MaxAttempts: 3, DeadLetter: settle.NoDeadLetter}, stops: 3},
			"dead-letter queue":  {options: settle.Options{MaxAttempts: 3, DeadLetter: ".dead"}, stops: 3},
			"pause":              {options: settle.Options{MaxAttempts: 1, DeadLetter: settle.NoDeadLetter}, pause: true, stops: 2},
			"default limit":      {elsewhere: amqp.Table{}, stops: 22},
			"limit by argument":  {elsewhere: amqp.Table{"x-delivery-limit": 0}, stops: 2},
			"taken for classic":  {elsewhere: amqp.Table{"x-delivery-limit": 0}, classic: true, stops: 2},
			"more than prefetch": {options: settle.Options{MaxAttempts: 1, Prefetch: 4, DeadLetter: settle.NoDeadLetter}, stops: 5},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				b, _ := testBroker(t, url, nil)
				p := &deployment{t: t, options: c.options}
				if c.elsewhere != nil {
					c.elsewhere = amqp.Table(settle.Headers(c.elsewhere).Clone())
					c.elsewhere["x-queue-type"] = "quorum"
					queue, ch := rawQueue(t, url, c.elsewhere)
					publishNumbers(t, ch, queue, 0, 50)
					p.source = (&QuorumQueue{Broker: b, Queue: queue})
					if c.classic {
						p.source = &ClassicQueue{Broker: b, Queue: queue}
					}
				} else {
					source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true}
					if c.options.DeadLetter != "" {
						p.options.DeadLetter = unique(t, url, "dead")
					}
					publishN(t, b, source, p.options, 50)
					p.source = source
				}
				for range c.stops {
					p.restart(c.pause, nil)
				}
				assert.Len(t, p.seen.deliveries(), c.stops, "no handler starts after a stop")
				p.finish(50)
				p.noAttemptSpent()
			})
		}
	})
}

// No client can see a limit that a policy sets, and a consumer may lack the permission to publish.
func TestStop_PolicyLimitAndReadOnlyUser(t *testing.T) {
	services.Extended(t)
	eachCountingServer(t, func(t *testing.T, server services.Service) {
		a := newAccount(t, server)
		a.ctl("eval", fmt.Sprintf(`ok = rabbit_policy:set(<<%[1]q>>, <<"limit">>, <<".*">>, [{<<"delivery-limit">>, 1}], 0, <<"queues">>, <<"test">>),
			ok = rabbit_auth_backend_internal:set_permissions(<<%[1]q>>, <<%[1]q>>, <<".*">>, <<"^$">>, <<".*">>, <<"test">>).`, a.vhost))
		for name, c := range map[string]struct {
			url    string
			single bool
		}{"copies": {url: a.guest()}, "single active consumer": {url: a.guest(), single: true}, "read-only user": {url: a.url}} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				args := amqp.Table{"x-queue-type": "quorum"}
				if c.single {
					args["x-single-active-consumer"] = true
				}
				queue, ch := rawQueue(t, a.guest(), args)
				publishNumbers(t, ch, queue, 0, 100)
				b, _ := testBroker(t, c.url, nil)
				p := &deployment{t: t, source: &QuorumQueue{Broker: b, Queue: queue}, options: settle.Options{Prefetch: 4}}
				for range 4 {
					p.restart(false, nil)
				}
				if c.url == a.url {
					assert.Contains(t, p.log, "cannot republish prefetched messages")
				}
				p.finish(100)
				if c.single {
					assert.Equal(t, numbers(0, 100), ids(p.seen.deliveries()))
				} else {
					p.noAttemptSpent()
				}
			})
		}
	})
}

func TestStop_FullQueueRejectsCopies(t *testing.T) {
	services.Extended(t)
	eachCountingServer(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 0, "x-max-length": 20, "x-overflow": "reject-publish"})
		publishNumbers(t, ch, queue, 0, 20)
		b, _ := testBroker(t, url, nil)
		p := &deployment{t: t, source: &QuorumQueue{Broker: b, Queue: queue}, options: settle.Options{Prefetch: 4}}
		n := 20
		p.restart(true, func() {
			publisher := &Publisher{Broker: b, RoutingKey: queue}
			for publisher.Publish(within(t), settle.Message{ID: strconv.Itoa(n)}) == nil {
				n++
			}
		})
		assert.Contains(t, p.log, "cannot republish prefetched messages")
		p.finish(n)
		p.noAttemptSpent()
	})
}

// With fast handlers, acks and deliveries are in transit when the stop arrives.
func TestStop_WhileDeliveriesAreInTransit(t *testing.T) {
	services.Extended(t)
	eachCountingServer(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		b, _ := testBroker(t, url, nil)
		source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true, AckEach: true}
		p := &deployment{t: t, source: source, options: settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: settle.NoDeadLetter}}
		total := 600
		if services.All() {
			total = 2000
		}
		publishN(t, b, source, p.options, total)
		for i := 0; i < 10 && len(p.seen.deliveries()) < total-200; i++ {
			var handled atomic.Int32
			enough := make(chan struct{})
			s := serve(t, source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				p.seen.next(d)
				if handled.Add(1) == 100 {
					close(enough)
				}
				return settle.Ack()
			})
			select {
			case <-enough:
			case <-within(t).Done():
				require.Fail(t, "messages are missing")
			}
			s.stop()
		}
		p.finish(total)
		p.noAttemptSpent()
	})
}

func TestStop_CopyKeepsTheMessage(t *testing.T) {
	services.Extended(t)
	eachCountingServer(t, func(t *testing.T, server services.Service) {
		url := services.URL(t, server)
		queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum"})
		origin, _ := rawQueue(t, url, amqp.Table{"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
		publishNumbers(t, ch, queue, 0, 1)
		publishTo(t, ch, queue, amqp.Publishing{MessageId: "1", Expiration: "600000", ReplyTo: "replies", Headers: amqp.Table{CountHeader: 2}})
		publishTo(t, ch, origin, amqp.Publishing{MessageId: "2"})
		eventually(t, func() bool { return ready(t, ch, queue) == 3 }, "the dead letter has arrived")
		b, _ := testBroker(t, url, nil)
		p := &deployment{t: t, source: &QuorumQueue{Broker: b, Queue: queue}}
		p.restart(false, nil)
		p.finish(3)
		for _, d := range p.seen.deliveries() {
			var native amqp.Delivery
			require.True(t, d.As(&native))
			switch d.ID {
			case "1":
				assert.Equal(t, "3 600000 replies", fmt.Sprint(d.Attempt, " ", native.Expiration, " ", d.ReplyTo))
			case "2":
				require.Len(t, Deaths(d), 1)
				assert.Equal(t, origin, Deaths(d)[0].Queue)
			}
		}
	})
}

// Repeated deploys would take the same prefetched messages to their limit.
func TestHandover_KeepsOrderAtTheAttemptLimit(t *testing.T) {
	services.Extended(t)
	eachCountingServer(t, func(t *testing.T, server services.Service) {
		for _, limit := range []int{1, 2, 3} {
			t.Run(fmt.Sprint("MaxAttempts ", limit), func(t *testing.T) {
				t.Parallel()
				p := orderedDeploys(t, services.URL(t, server), limit)
				assert.Contains(t, p.log, "single active consumer counts an attempt")
				for _, d := range p.seen.deliveries() {
					require.LessOrEqual(t, d.Attempt, 2, "message %s", d.ID)
				}
			})
		}
	})
}

func TestHandover_IsFreeOn43(t *testing.T) {
	t.Parallel()
	p := orderedDeploys(t, services.URL(t, services.Rabbit), 1)
	p.noAttemptSpent()
	assert.NotContains(t, p.log, "counts an attempt")
}

// The stop finds no handler running: it arrives between two messages, or while the breaker is open.
func TestHandover_WithoutARunningHandler(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, o := range map[string]settle.Options{
		"rate limit":   {Rate: settle.Rate{PerSecond: 5}},
		"open breaker": {Breaker: settle.Breaker{After: 1, Pause: time.Minute}},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "open breaker" {
				services.Extended(t)
			}
			t.Parallel()
			url := services.URL(t, services.Rabbit)
			b, _ := testBroker(t, url, nil)
			source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true, Settings: Queue{SingleActiveConsumer: true}}
			publishN(t, b, source, o, 100)
			p := &deployment{t: t, source: source}
			active := serve(t, source, o, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if o.Breaker.After > 0 {
					return settle.Retry(assert.AnError)
				}
				p.seen.next(d)
				return settle.Ack()
			})
			eventually(t, func() bool { return ackCount(active) > 0 || active.noticed(settle.NoticePaused) > 0 }, "one message is handled")
			standby := serve(t, source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				p.seen.next(d)
				return settle.Ack()
			})
			standby.opened(1)
			active.stop()
			eventually(t, func() bool { return len(p.seen.deliveries()) >= 100 }, "the standby has taken over")
			standby.stop()
			got := ids(p.seen.deliveries())
			if o.Breaker.After == 0 {
				assert.Equal(t, numbers(0, 100), got)
				p.noAttemptSpent()
				return
			}
			assert.Equal(t, numbers(1, 100), slices.DeleteFunc(got, func(id string) bool { return id == "0" }), "all messages except the failed one are in order")
		})
	}
}

// Without the configure permission, the server does not reveal that a queue has a single active consumer.
func TestHandover_QueueDeclaredElsewhere(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40} {
		t.Run(string(server), func(t *testing.T) {
			olderServers.Declare(t, string(server))
			t.Parallel()
			a := newAccount(t, server)
			a.setPermissions("^open$", "^$", ".*")
			ch := rawChannel(t, a.guest())
			b, _ := testBroker(t, a.url, nil)
			for _, source := range []settle.Source{
				&QuorumQueue{Broker: b, Queue: "open"},
				&QuorumQueue{Broker: b, Queue: "quorum", Settings: Queue{SingleActiveConsumer: server == services.Rabbit40}},
				&ClassicQueue{Broker: b, Queue: "classic"},
			} {
				queue := source.Place().Queue
				kind := "quorum"
				if queue == "classic" {
					kind = queue
				}
				_, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": kind, "x-single-active-consumer": true})
				require.NoError(t, err)
				publishNumbers(t, ch, queue, 0, 100)
				p := &deployment{t: t, source: source}
				var standby *service
				p.restart(false, func() {
					standby = serve(t, source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
						p.seen.next(d)
						return settle.Ack()
					})
					standby.opened(1)
				})
				eventually(t, func() bool { return len(p.seen.deliveries()) >= 100 }, "the standby has taken over")
				standby.stop()
				assert.Equal(t, numbers(0, 100), ids(p.seen.deliveries()), queue)
			}
		})
	}
}

// orderedDeploys stops and pauses the consumer of a quorum queue with a single active consumer.
func orderedDeploys(t *testing.T, url string, limit int) *deployment {
	b, _ := testBroker(t, url, nil)
	source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true, Settings: Queue{SingleActiveConsumer: true}}
	p := &deployment{t: t, source: source, options: settle.Options{MaxAttempts: limit, Prefetch: 4, DeadLetter: settle.NoDeadLetter}}
	publishN(t, b, source, p.options, 100)
	p.restart(false, nil)
	first := p.log
	for i := range 5 {
		p.restart(i%2 == 0, nil)
	}
	p.finish(100)
	assert.Equal(t, numbers(0, 100), ids(p.seen.deliveries()))
	p.log = first
	return p
}

func TestConsumerTimeout_NoneOnClassicQueuesFrom43(t *testing.T) {
	for _, c := range []struct {
		settings settings
		server   version
		longest  time.Duration
	}{
		{settings{}, version{4, 3, 0}, 0},
		{settings{}, version{4, 2, 5}, defaultConsumerTimeout},
		{settings{quorum: true}, version{4, 3, 0}, defaultConsumerTimeout},
		{settings{consumerTimeout: time.Minute}, version{4, 3, 0}, time.Minute},
	} {
		c.settings.declare = true
		c.settings.state = new(sourceState)
		c.settings.reg = registration(0, "")
		assert.Equal(t, c.longest, c.settings.traits(c.server).LongestDelay, "%+v", c)
	}
}
