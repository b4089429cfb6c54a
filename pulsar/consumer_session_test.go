package pulsar

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// open opens a session without a runtime. It is closed when the test ends.
func open(t testing.TB, s *Subscription, j *journal) *consumer {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := s.Open(ctx, settle.Registration{
		Workers: 1, Prefetch: 16, Batch: 1, Logger: quiet, Notify: j.observer().noticed,
	})
	require.NoError(t, err)
	t.Cleanup(func() { closeSession(t, c.(*consumer)) })
	return c.(*consumer)
}

func closeSession(t testing.TB, c *consumer) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.NoError(t, c.Close(ctx))
}

// take receives n deliveries.
func take(t testing.TB, c *consumer, n int) (all []*settle.Delivery) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), services.Patience(20*time.Second))
	defer cancel()
	buf := make([]*settle.Delivery, n)
	for len(all) < n {
		got, err := c.Receive(ctx, buf[:n-len(all)])
		require.NoError(t, err)
		all = append(all, buf[:got]...)
	}
	return all
}

// settleAs settles one delivery and returns the error.
func settleAs(c *consumer, d *settle.Delivery, action settle.Action) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	batch := []settle.Settlement{{Delivery: d, Verdict: settle.Verdict{Action: action}}}
	c.Settle(ctx, batch)
	return batch[0].Err
}

// proxied returns a Broker that connects through a fault-injecting proxy. A standalone broker on a
// loopback address makes clients reach every topic through the URL that they were given.
func (v *server) proxied(change ...func(*Config)) (*Broker, *faults.Line) {
	line := faults.Proxy(v.t, v.url)
	return v.broker(append(change, func(c *Config) { c.URL = line.URL() })...), line
}

// After the connection is cut, another consumer receives the message. By default the client library
// would reconnect and send the old ack, which would settle that consumer's delivery. Here the
// settlement fails with ErrSessionLost and has no effect.
func TestSettle_AfterSessionLossHasNoEffect(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b, line := v.proxied()
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "m")
	j := newJournal()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, j)
	old := take(t, c, 1)[0]

	line.Sever()
	other, err := v.raw.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: subscriptionName, Type: client.Shared})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err = other.Receive(ctx)
	require.NoError(t, err)
	await(t, "the loss was not reported", func() bool { return j.noticeCount(settle.NoticeLost) == 1 })
	for _, action := range []settle.Action{settle.ActionAck, settle.ActionRetry, settle.ActionRelease} {
		assert.ErrorIs(t, settleAs(c, old, action), settle.ErrSessionLost)
	}
	_, err = c.Receive(ctx, make([]*settle.Delivery, 1))
	assert.ErrorIs(t, err, settle.ErrSessionLost)
	closeSession(t, c)

	// The other consumer did not acknowledge the message, so it is redelivered.
	other.Close()
	again := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, j)
	d := take(t, again, 1)[0]
	assert.ErrorIs(t, settleAs(again, old, settle.ActionAck), settle.ErrSessionLost, "another session's delivery")
	assert.NoError(t, settleAs(again, d, settle.ActionAck))
	v.awaitEmptyBacklog(topic)
}

func TestSettle_SecondSettlementFails(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, newJournal())
	d := take(t, c, 1)[0]
	require.NoError(t, settleAs(c, d, settle.ActionRetry))
	assert.ErrorIs(t, settleAs(c, d, settle.ActionAck), settle.ErrLeaseLost, "an ack would overtake the pending nack")
	next := take(t, c, 1)[0]
	assert.Equal(t, 2, next.Attempt)
	assert.ErrorIs(t, settleAs(c, d, settle.ActionAck), settle.ErrLeaseLost, "the old delivery must not settle the redelivery")
	require.NoError(t, settleAs(c, next, settle.ActionAck))
	assert.ErrorIs(t, settleAs(c, next, settle.ActionRetry), settle.ErrLeaseLost)

	publish(t, &Publisher{Broker: b, Topic: topic}, "another")
	d = take(t, c, 1)[0]
	assert.True(t, settle.IsPermanent(settleAs(c, d, settle.Action(99))), "there is no such action")
	assert.NoError(t, settleAs(c, d, settle.ActionAck), "the invalid action did not settle the delivery")
	v.awaitEmptyBacklog(topic)
}

// The broker redelivers in-flight messages, as it does on Exclusive after a nack. The new
// deliveries own the messages, and the old ones are reported as lost.
func TestRedelivery_RevokesOlderDelivery(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "one", "two")
	j := newJournal()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Exclusive}, j)
	old := take(t, c, 2)
	c.natives[0].NackID(old[0].Native.(*delivery).native.ID()) // the consumer itself never nacks on Exclusive
	newer := take(t, c, 2)
	for _, d := range old {
		assert.ErrorIs(t, settleAs(c, d, settle.ActionAck), settle.ErrLeaseLost)
	}
	assert.Equal(t, 2, j.noticeCount(settle.NoticeLeaseLost))
	for _, d := range newer {
		assert.NoError(t, settleAs(c, d, settle.ActionAck))
	}
	v.awaitEmptyBacklog(topic)
}

// An unload ends the session immediately, even while an ack waits for a response that the broker
// will never send.
func TestSession_EndsImmediatelyOnUnload(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, numbered(scaled(1200, 3000))...)
	for round := range scaled(2, 5) {
		b, line := v.proxied(func(c *Config) { c.OperationTimeout = time.Hour }) // the ack never times out
		j := newJournal()
		c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, j)
		ctx, cancel := context.WithCancel(context.Background())
		var working sync.WaitGroup
		var acked atomic.Int32
		working.Go(func() {
			buf := make([]*settle.Delivery, 16)
			for ctx.Err() == nil {
				n, err := c.Receive(ctx, buf)
				if err != nil {
					return
				}
				for _, d := range buf[:n] {
					if settleAs(c, d, settle.ActionAck) == nil {
						acked.Add(1)
					}
				}
			}
		})
		await(t, "nothing was acknowledged", func() bool { return acked.Load() > 20 })
		v.unload(topic)
		await(t, "the session did not end while an ack was pending", c.isLost)
		assert.NotErrorIs(t, c.lostErr, errNoAnswer)
		line.Sever() // Close waits for the pending ack
		cancel()
		working.Wait()
		t.Logf("round %d: %d acknowledged before", round, acked.Load())
	}
}

// The library fails an ack that is in flight when the broker closes the consumer, as in an unload. The
// broker has probably applied it, so it counts as sent, like one whose connection was cut.
func TestAck_InterruptedByTheBrokerCountsAsSent(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	c := open(t, &Subscription{Broker: v.broker(), Topic: v.topic(0, subscriptionName), SubscriptionName: subscriptionName}, newJournal())
	result := c.parseAckError(client.AckError{client.EarliestMessageID(): errors.New("consumer closed before ack response was received")})
	assert.Empty(t, result.single)
	assert.NoError(t, result.all)
	assert.ErrorIs(t, c.lostErr, errDisconnected)
}

// RetryAfter holds a message in the process, unacknowledged. It is not redelivered early to any
// consumer. When the process stops, another consumer receives it immediately.
func TestRetryAfter_HoldsMessageUntilDueOrStop(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m", "kept")
	j := newJournal()
	other := newJournal()
	const delay = 3 * time.Second
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
	r := run(t, j, s, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch {
		case string(d.Body) == "kept":
			return settle.RetryAfter(time.Hour, errFault)
		case d.Attempt == 1:
			return settle.RetryAfter(delay, errFault)
		}
		return settle.Ack()
	}, settle.Options{})
	await(t, "the first attempts were not delivered", func() bool { return len(j.attemptsOf("m")) == 1 && len(j.attemptsOf("kept")) == 1 })
	second := run(t, other, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	await(t, "the message was not acknowledged", func() bool {
		return j.ackedOf([]string{"m"})+other.ackedOf([]string{"m"}) == 1
	})
	when := append(j.timesOf("m"), other.timesOf("m")...)
	require.Len(t, when, 2)
	waited := when[1].Sub(when[0])
	assert.GreaterOrEqual(t, waited, delay)
	t.Logf("a hold of %v came %v late", delay, (waited - delay).Round(time.Millisecond))
	assert.Empty(t, other.attemptsOf("kept"), "a held message is not delivered to another consumer")
	r.stop()
	await(t, "the other consumer did not receive the held message", func() bool { return other.ackedOf([]string{"kept"}) == 1 })
	assert.Equal(t, []int{2}, other.attemptsOf("kept"), "it has failed once")
	second.stop()
}

// Ten thousand held messages use less than 11 MB, bodies included, and do not block a later
// message.
func TestRetryAfter_TenThousandHeldMessages(t *testing.T) {
	services.Extended(t)
	v := serverOf(t, services.Pulsar)
	for name, batch := range scaled(map[string]int{"batches": 100}, map[string]int{"alone": 0, "batches": 100}) {
		t.Run(name, func(t *testing.T) {
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			p := inBatches(v.broker(), topic, batch)
			var held atomic.Int64
			var last atomic.Bool
			rt := &settle.Runtime{Logger: quiet}
			s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
			rt.Handle(s, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if string(d.Body) == "last" {
					last.Store(true)
					return settle.Ack()
				}
				held.Add(1)
				return settle.RetryAfter(time.Hour, nil)
			}, settle.Options{Workers: 4, Prefetch: 100})
			done := make(chan error, 1)
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			go func() { done <- rt.Run(ctx) }()
			hold := func(names []string) {
				want := held.Load() + int64(len(names))
				publish(t, p, names...)
				await(t, "not every message is held", func() bool { return held.Load() == want })
			}
			hold(numbered(200)) // warm up, to exclude one-time allocations
			all := numbered(defaultMaxHeld)
			before := heap()
			hold(all[:len(all)-200])
			grown := int64(heap()) - int64(before)
			runtime.KeepAlive(all)
			t.Logf("%d holds cost %.1f MB with their messages, the client library's part included", len(all)-200, float64(grown)/1e6)
			assert.Less(t, grown*int64(len(all))/int64(len(all)-200), int64(11_000_000))
			publish(t, p, "last")
			await(t, "the later message was not handled", last.Load)
			cancel()
			require.NoError(t, receive(t, done))
		})
	}
}

func heap() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// Close waits for background acks, because the client library drops an ack that races with its own Close.
func TestClose_WaitsForBackgroundAcks(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	rounds := scaled(3, 10)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, numbered(16*rounds)...)
	for range rounds {
		c := open(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, newJournal())
		for _, d := range take(t, c, 16) {
			native := d.Native.(*delivery)
			c.ackAsync(ackList{{id: native.native.ID(), from: native.from.native}})
		}
		closeSession(t, c)
	}
	v.awaitEmptyBacklog(topic)
}

// The Broker is closed while a runtime with FailFast consumes from it. Run returns a ConfigError
// that says so, and nothing hangs.
func TestClose_WhileRuntimeIsRunning(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, numbered(100)...)
	j := newJournal()
	rt := &settle.Runtime{Logger: quiet, Observer: j.observer(), FailFast: true}
	rt.Handle(&Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{Workers: 4})
	done := make(chan error, 1)
	go func() { done <- rt.Run(context.Background()) }()
	await(t, "no message was handled", func() bool { return j.ackedOf(numbered(100)) > 0 })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.NoError(t, b.Close(ctx))
	err := receive(t, done)
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.ErrorContains(t, err, "used after Close")
	assert.NoError(t, b.Close(ctx), "a second Close is harmless")
}

// The runtime stops while acks are in flight. It waits for them, so no round hangs or leaks.
func TestStop_WithAcksInFlight(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	rounds := 5
	if testing.Short() {
		rounds = 1
	}
	stopInMidAck(t, rounds)
}

func TestStop_WithAcksInFlightHundredTimes(t *testing.T) {
	services.TestAll(t)
	stopInMidAck(t, 100)
}

func stopInMidAck(t *testing.T, rounds int) {
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	publisher := &Publisher{Broker: v.broker(), Topic: topic}
	all := numbered(scaled(100, 300))
	for i := range rounds {
		publish(t, publisher, all...)
		b := v.broker()
		j := newJournal()
		s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Type(i % 4), CountedCopies: i%3 == 0}
		r := run(t, j, s, func(context.Context, *settle.Delivery) settle.Outcome {
			if i%2 == 0 && time.Now().UnixNano()%5 == 0 {
				return settle.Retry(errFault)
			}
			return settle.Ack()
		}, settle.Options{Workers: 8, Prefetch: 200})
		await(t, "nothing was acknowledged", func() bool { return j.ackedOf(all) > 0 })
		r.stop()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		require.NoError(t, b.Close(ctx), "round %d", i)
		cancel()
		for _, err := range j.errors() {
			// The broker may redeliver messages that a Failover consumer received before it was
			// notified that it is active.
			require.ErrorIs(t, err, settle.ErrLeaseLost)
			require.Equal(t, Failover, s.Type, "every settlement was confirmed")
		}
	}
}

// A duplicate from the broker is dropped, whether the first delivery is in flight or acknowledged.
// A broker cannot be made to send one, so the test injects it into the client library's channel.
func TestDuplicate_ReachesNoHandler(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	j := newJournal()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, j)
	p := &Publisher{Broker: b, Topic: topic}
	echo := func(of *settle.Delivery) {
		d := of.Native.(*delivery)
		c.messages <- client.ConsumerMessage{Consumer: d.from.native, Message: d.native}
		publish(t, p, "next")
		next := take(t, c, 1)[0]
		require.Equal(t, "next", string(next.Body))
		require.NoError(t, settleAs(c, next, settle.ActionAck))
	}
	publish(t, p, "m")
	first := take(t, c, 1)[0]
	echo(first)
	require.NoError(t, settleAs(c, first, settle.ActionRetry))
	second := take(t, c, 1)[0]
	assert.Equal(t, 2, second.Attempt, "a retry is not a duplicate")
	require.NoError(t, settleAs(c, second, settle.ActionAck))
	echo(second)
	assert.Zero(t, j.noticeCount(settle.NoticeLeaseLost))
}
