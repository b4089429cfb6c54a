package rabbit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settletest"
)

// profile is a source configuration that the settletest contract suite runs against.
type profile struct {
	quorum bool
	delay  Delay
	pace   DelayedRetry
	single bool // the queue has a single active consumer
	gaps   map[settletest.Rule]string
}

// source returns a source with the profile's settings.
func (p profile) source(b *Broker, name string) settle.Source {
	if p.quorum {
		return &QuorumQueue{Broker: b, Queue: name, DeclareTopology: true, Settings: p.settings(), Delay: p.delay, DelayedRetry: p.pace}
	}
	return &ClassicQueue{Broker: b, Queue: name, DeclareTopology: true, Settings: p.settings(), Delay: p.delay}
}

func (p profile) settings() Queue { return Queue{SingleActiveConsumer: p.single} }

// publishDelay returns the profile's Publisher.Delay. Of the two default profiles, one delays messages and
// the other rejects them.
func (p profile) publishDelay() Delay {
	switch {
	case p.delay == Delay(NoDelay{}):
		return nil
	case p.delay == nil && p.quorum:
		return WaitQueue{PerDelay: true} // the publisher declares these wait queues
	}
	return p.delay
}

// publishToNewQueue publishes to a queue that its consumer may still be declaring, and retries
// nacks. RabbitMQ 3.10 can nack messages in the first milliseconds of a quorum queue, even after it
// has answered a second declare.
func publishToNewQueue(ctx context.Context, p *Publisher, msgs []settle.Message) error {
	for _, m := range msgs {
		err := p.Publish(ctx, m)
		for errors.Is(err, errNack) && ctx.Err() == nil {
			err = p.Publish(ctx, m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (p profile) fixture(url string, gaps map[settletest.Rule]string) settletest.Fixture {
	f := settletest.Fixture{
		New: func(t testing.TB, spec settletest.Spec) *settletest.Queue {
			line := faults.Proxy(t, url)
			broken := newBroker(t, line.URL())
			direct := newBroker(t, url)
			second := newBroker(t, url)
			server := dialServer(t, url)
			name := newName()
			waits := []string{name + ".retry", name + ".retry.250", name + ".retry.600000"}
			if l, ok := asLevels(p.delay); ok {
				waits = server.removeLevels(l, name)
			}
			server.remove(append(waits, name, name+".dead", name+crashSuffix)...)
			publisher := &Publisher{Broker: direct, RoutingKey: name}
			var revoked atomic.Bool
			q := &settletest.Queue{
				Source: p.source(broken, name),
				Second: p.source(second, name),
				Publish: func(ctx context.Context, msgs ...settle.Message) error {
					if err := server.declare(p, broken, name, spec); err != nil {
						return err
					}
					if revoked.Load() {
						return publishToNewQueue(ctx, publisher, msgs)
					}
					return publisher.Publish(ctx, msgs...)
				},
				Remaining: func(context.Context) (int, error) { return server.count(append(waits, name)...) },
				Sever: func(context.Context) error {
					line.Sever()
					return nil
				},
			}
			q.Refuse = func(context.Context, settle.Action, []byte) (func(context.Context) error, error) {
				return server.fill(name + ".dead")
			}
			q.Revoke = func(context.Context) (func(context.Context) error, error) {
				// The consumer must not redeclare its queue in between. Deleting a quorum queue
				// right after its creation can break the node for all tests: see "Attempt limit" in
				// docs/rabbitmq.md.
				line.Blackhole()
				defer line.Restore()
				revoked.Store(true)
				return server.replace(name)
			}
			q.Publisher = &Publisher{Broker: direct, RoutingKey: name, Delay: p.publishDelay()}
			q.Nowhere = name + ".nowhere"
			q.PublishAttempt = func(ctx context.Context, attempt int, m settle.Message) error {
				m.Headers = settle.Headers{CountHeader: attempt - 1}
				return q.Publish(ctx, m)
			}
			if spec.DeadLetter {
				q.DeadLetter = name + ".dead"
				var found []settletest.DeadLetter
				q.DeadLetters = func(context.Context) ([]settletest.DeadLetter, error) {
					more, err := server.deadLetters(name + ".dead")
					found = append(found, more...)
					return found, err
				}
			}
			return q
		},
		Refused: func(t testing.TB) (settle.Source, settle.Options) {
			b := newBroker(t, url)
			name := newName()
			if p.quorum {
				return &QuorumQueue{Broker: b, Queue: name}, settle.Options{MaxAttempts: 3, DeadLetter: name + ".dead"}
			}
			return p.source(b, name), settle.Options{MaxAttempts: 3, DeadLetter: name}
		},
		Gaps:          withRabbitGaps(gaps),
		CountsSnoozes: true,
		CountsCrashes: p.pace == DelayedRetry{},
		Lease:         250 * time.Millisecond, // deliveries have no lease
		Deadline:      services.Patience(15 * time.Second),
		Concurrency:   6,
	}
	if !p.single {
		ordered := p
		ordered.single = true
		f.Ordered = map[string]func(testing.TB, settletest.Spec) *settletest.Queue{"single active consumer": ordered.fixture(url, nil).New}
	}
	return f
}

// withRabbitGaps adds the contract rules that cannot be tested on RabbitMQ.
func withRabbitGaps(gaps map[settletest.Rule]string) map[settletest.Rule]string {
	all := map[settletest.Rule]string{
		settletest.RuleRefusedAck:     "the server never rejects an ack",
		settletest.RuleRefusedRetry:   "a size or header that gets a retry copy rejected would get the original rejected too",
		settletest.RuleRefusedReceive: "the server delivers every message",
		settletest.RuleReceiveNone:    "a Receive that fails ends its session",
		settletest.RuleRefusedSettle:  "a full dead-letter queue rejects all messages alike",
	}
	maps.Copy(all, gaps)
	return all
}

// newBroker returns a Broker that is closed when the test ends.
func newBroker(t testing.TB, url ...string) *Broker {
	t.Helper()
	b, err := New(Config{URLs: url, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		require.NoError(t, b.Close(ctx))
	})
	return b
}

var names atomic.Int64

// newName returns a unique queue name.
func newName() string { return fmt.Sprintf("settle.test.%d.%d", time.Now().UnixNano(), names.Add(1)) }

// server is a direct connection to RabbitMQ that bypasses the code under test.
type server struct {
	t       testing.TB
	conn    *amqp.Connection
	version version
}

func dialServer(t testing.TB, url string) *server {
	t.Helper()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &server{t: t, conn: conn, version: parseVersion(conn.Properties["version"])}
}

// on runs f on a new channel.
func (s *server) on(f func(*amqp.Channel) error) error {
	ch, err := s.conn.Channel()
	if err != nil {
		return err
	}
	defer ch.Close()
	return f(ch)
}

// remove deletes queues when the test ends.
func (s *server) remove(names ...string) {
	s.t.Cleanup(func() {
		for _, name := range names {
			_ = s.on(func(ch *amqp.Channel) error {
				_, err := ch.QueueDelete(name, false, false, false)
				return err
			})
		}
	})
}

// removeLevels deletes a queue's delay levels when the test ends, and returns their queues.
func (s *server) removeLevels(l DelayLevels, queue string) (queues []string) {
	for _, q := range l.topology(queue).Queues {
		queues = append(queues, q.Name)
	}
	for _, e := range l.topologyWithBypass(queue).Exchanges {
		s.t.Cleanup(func() {
			_ = s.on(func(ch *amqp.Channel) error { return ch.ExchangeDelete(e.Name, false, false) })
		})
	}
	s.remove(queues...)
	return slices.Clip(queues)
}

// declare declares the profile's queue as its source would, so that a test can publish before a
// consumer is open.
func (s *server) declare(p profile, b *Broker, name string, spec settletest.Spec) error {
	o := settings{broker: b, queue: name, quorum: p.quorum, declare: true, queueSettings: p.settings(), delay: p.delay, delayedRetry: p.pace, reg: settle.Registration{MaxAttempts: spec.MaxAttempts, Prefetch: 1}}
	if spec.DeadLetter {
		o.reg.DeadLetter = name + ".dead"
	}
	q, err := o.check()
	if err != nil {
		return err
	}
	return s.on(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(name, true, false, false, false, q.arguments(s.version))
		return err
	})
}

// fill declares a full dead-letter queue, and returns a function that purges it.
func (s *server) fill(name string) (room func(context.Context) error, err error) {
	err = s.on(func(ch *amqp.Channel) error {
		if _, err := ch.QueueDeclare(name, true, false, false, false, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"}); err != nil {
			return err
		}
		if err := ch.Confirm(false); err != nil {
			return err
		}
		done, err := ch.PublishWithDeferredConfirm("", name, false, false, amqp.Publishing{Body: []byte("full")})
		if err == nil {
			done.Wait()
		}
		return err
	})
	return func(context.Context) error {
		return s.on(func(ch *amqp.Channel) error {
			_, err := ch.QueuePurge(name, false)
			return err
		})
	}, err
}

// replace recreates a queue with different arguments while it is consumed, and returns a function
// that deletes the replacement.
func (s *server) replace(name string) (restore func(context.Context) error, err error) {
	remove := func(context.Context) error {
		return s.on(func(ch *amqp.Channel) error {
			_, err := ch.QueueDelete(name, false, false, false)
			return err
		})
	}
	if err = remove(nil); err != nil {
		return nil, err
	}
	return remove, s.on(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(name, true, false, false, false, amqp.Table{"x-max-length": 1})
		return err
	})
}

// count returns the number of ready messages in the queues. A missing queue counts as empty.
func (s *server) count(names ...string) (int, error) {
	n := 0
	for _, name := range names {
		err := s.on(func(ch *amqp.Channel) error {
			q, err := ch.QueueDeclarePassive(name, true, false, false, false, nil)
			n += q.Messages
			return err
		})
		if err != nil && !isCode(err, amqp.NotFound) {
			return 0, err
		}
	}
	return n, nil
}

// deadLetters takes the dead letters out of a queue.
func (s *server) deadLetters(name string) (all []settletest.DeadLetter, err error) {
	err = s.on(func(ch *amqp.Channel) error {
		for {
			d, ok, err := ch.Get(name, true)
			if err != nil || !ok {
				return err
			}
			attempt, _ := count(d.Headers[settle.HeaderDeadAttempt])
			cause, _ := d.Headers[settle.HeaderDeadCause].(string)
			all = append(all, settletest.DeadLetter{Body: d.Body, Headers: settle.Headers(d.Headers), Attempt: attempt, Cause: cause})
		}
	})
	return all, err
}

// contract runs the suite alongside other tests.
func (p profile) contract(t *testing.T, server services.Service) {
	t.Parallel()
	f := p.fixture(services.URL(t, server), p.gaps)
	f.Parallel = true
	f.HandoverCounts = p.quorum && server != services.Rabbit
	if _, ok := asLevels(p.delay); ok { // each rule declares a dozen quorum queues
		f.Concurrency = 3
		f.Deadline *= 4
	}
	if server == services.Rabbit310 {
		f.Deadline = 5 * time.Minute // on 3.10, a delayed message that expires while its queue is busy is retried after three minutes
	}
	settletest.Run(t, f)
}

func TestContractClassic(t *testing.T) {
	services.Extended(t)
	profile{}.contract(t, services.Rabbit)
}

// These rules run before the parallel tests, so that their leak check sees every goroutine.
func TestContractLeaks(t *testing.T) {
	gaps := make(map[settletest.Rule]string)
	for _, r := range settletest.Rules() {
		if r != settletest.RuleGoroutines && r != settletest.RuleClose && r != settletest.RuleSeverContext {
			gaps[r] = "TestContractClassic runs it"
		}
	}
	f := profile{}.fixture(services.URL(t, services.Rabbit), gaps)
	f.Concurrency = 1
	settletest.Run(t, f)
}

func TestContractQuorum(t *testing.T) { profile{quorum: true}.contract(t, services.Rabbit) }

// Before 4.3 a quorum queue counts every return.
func TestContractQuorum40(t *testing.T) {
	services.Extended(t)
	profile{quorum: true}.contract(t, services.Rabbit40)
}

var noDelay = map[settletest.Rule]string{
	settletest.RuleDelay:      "NoDelay{} does not delay, and reports that",
	settletest.RuleDrainHolds: "NoDelay{} does not delay, so no message is held at shutdown",
}

// contractLevels covers the longest delay of the suite.
var contractLevels = DelayLevels{Max: 10 * time.Minute}

// Runs the contract for each delay strategy on each queue type.
func TestContractAll(t *testing.T) {
	services.TestAll(t)
	for name, p := range map[string]profile{
		"classic, wait queue":           {delay: WaitQueue{}},
		"classic, wait queue per delay": {delay: WaitQueue{PerDelay: true}},
		"classic, delay levels":         {delay: contractLevels},
		"quorum, delay levels":          {quorum: true, delay: contractLevels},
		"classic, no delay":             {delay: NoDelay{}, gaps: noDelay},
		"quorum, wait queue":            {quorum: true, delay: WaitQueue{}},
		"quorum, wait queue per delay":  {quorum: true, delay: WaitQueue{PerDelay: true}},
		"quorum, no delay":              {quorum: true, delay: NoDelay{}, gaps: noDelay},
		"quorum, delayed retry":         {quorum: true, pace: DelayedRetry{Min: 5 * time.Millisecond, Max: 20 * time.Millisecond}},
	} {
		t.Run(name, func(t *testing.T) { p.contract(t, services.Rabbit) })
	}
}

func TestContractAll310(t *testing.T) {
	services.TestAll(t)
	for name, p := range map[string]profile{
		"classic":              {},
		"classic, wait queue":  {delay: WaitQueue{}},
		"classic, no delay":    {delay: NoDelay{}, gaps: noDelay},
		"quorum":               {quorum: true},
		"quorum, delay levels": {quorum: true, delay: contractLevels},
		"quorum, wait queue":   {quorum: true, delay: WaitQueue{PerDelay: true}},
	} {
		t.Run(name, func(t *testing.T) { p.contract(t, services.Rabbit310) })
	}
}

func TestContractAll313(t *testing.T) { contractOfBothKinds(t, services.Rabbit313) }

func TestContractAll42(t *testing.T) { contractOfBothKinds(t, services.Rabbit42) }

func contractOfBothKinds(t *testing.T, server services.Service) {
	services.TestAll(t)
	for name, p := range map[string]profile{"classic": {}, "quorum": {quorum: true}} {
		t.Run(name, func(t *testing.T) { p.contract(t, server) })
	}
}
