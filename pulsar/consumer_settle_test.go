package pulsar

import (
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Attempts are counted per message, also within a batch. Messages that do not fail are handled
// once, and no retry arrives before RetryDelay.
func TestRetry_CountsAttemptsPerMessage(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for name, c := range map[string]struct {
		kind  Type
		batch int
	}{
		"shared": {Shared, 0}, "shared, batches": {Shared, 20}, "key shared": {KeyShared, 0}, "key shared, batches": {KeyShared, 20},
	} {
		t.Run(name, func(t *testing.T) {
			if c.kind != Shared {
				services.Extended(t)
			}
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			b := v.broker()
			all := numbered(20)
			publish(t, inBatches(b, topic, c.batch), all...)
			j := newJournal()
			s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: c.kind}
			fails := map[string]int{all[0]: 4, all[7]: 2, all[19]: 1}
			r := run(t, j, s, failing(j, fails), settle.Options{Workers: 8})
			await(t, "not every message was acknowledged", func() bool { return j.ackedOf(all) == len(all) })
			r.stop()
			for _, name := range all {
				want := []int{1, 2, 3, 4, 5}[:fails[name]+1]
				assert.Equal(t, want, j.attemptsOf(name), name)
				times := j.timesOf(name)
				for i := 1; i < len(times); i++ {
					assert.GreaterOrEqual(t, times[i].Sub(times[i-1]), defaultRetryDelay-time.Millisecond, name)
				}
			}
			v.awaitEmptyBacklog(topic)
		})
	}
}

// in returns a copy of the server that is bound to a subtest.
func (v *server) in(t testing.TB) *server {
	other := *v
	other.t = t
	return &other
}

// awaitEmptyBacklog waits until the subscription has no unacknowledged messages.
func (v *server) awaitEmptyBacklog(topic string) {
	v.t.Helper()
	await(v.t, "the subscription still has messages", func() bool {
		s, err := v.stats(topic, 0)
		return err == nil && s.Subscriptions[subscriptionName].MsgBacklog == 0
	})
}

// A retry redelivers only its own message, also on Exclusive and Failover and within a batch. It
// does not disturb a running handler or a message held for RetryAfter.
func TestRetry_RedeliversOnlyThatMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for name, c := range map[string]struct {
		kind  Type
		batch int
	}{
		"exclusive": {Exclusive, 0}, "exclusive, batches": {Exclusive, 50}, "failover": {Failover, 0}, "shared, batches": {Shared, 50},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			b := v.broker()
			all := append([]string{"held", "slow"}, numbered(48)...)
			publish(t, inBatches(b, topic, c.batch), all...)
			j := newJournal()
			s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: c.kind}
			fails := make(map[string]int)
			for i, name := range all[2:] {
				fails[name] = i % 3
			}
			slow := make(chan struct{})
			inner := failing(j, fails)
			const delay = 500 * time.Millisecond
			r := run(t, j, s, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				switch string(d.Body) {
				case "held":
					if len(j.attemptsOf("held")) == 1 {
						return settle.RetryAfter(delay, errFault)
					}
				case "slow":
					<-slow
					if ctx.Err() != nil {
						return settle.Retry(context.Cause(ctx))
					}
				default:
					return inner(ctx, d)
				}
				return settle.Ack()
			}, settle.Options{Workers: 4})
			await(t, "the others were not acknowledged", func() bool { return j.ackedOf(all[2:]) == len(all)-2 })
			close(slow)
			await(t, "not every message was acknowledged", func() bool { return j.ackedOf(all) == len(all) })
			r.stop()
			for _, name := range all[2:] {
				assert.Len(t, j.attemptsOf(name), fails[name]+1, name)
			}
			assert.Len(t, j.attemptsOf("slow"), 1)
			held := j.timesOf("held")
			require.Len(t, held, 2)
			assert.GreaterOrEqual(t, held[1].Sub(held[0]), delay)
			v.awaitEmptyBacklog(topic)
		})
	}
}

// The broker resets its redelivery count when the last consumer disconnects, and keeps it while
// another consumer is connected.
func TestAttemptCount_ResetsWithLastConsumer(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for name, watched := range map[string]bool{"alone": false, "with another": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			if watched {
				v.attachIdleConsumer(topic, 0)
			}
			b := v.broker()
			publish(t, &Publisher{Broker: b, Topic: topic}, "m")
			s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
			j := newJournal()
			for range 2 {
				before := j.settlements("m")
				var calls atomic.Int32
				r := run(t, j, s, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
					if calls.Add(1) > 2 {
						<-ctx.Done() // the drain releases the message
					}
					return settle.Retry(errFault)
				}, settle.Options{}, func(rt *settle.Runtime) { rt.DrainTimeout = time.Millisecond })
				await(t, "the message did not fail twice", func() bool { return j.settlements("m") >= before+2 && calls.Load() == 3 })
				r.stop()
			}
			want := []int{1, 2, 3, 1, 2, 3}
			if watched {
				want = []int{1, 2, 3, 3, 4, 5} // the drain released attempt 3, so it is not counted
			}
			assert.Equal(t, want, j.attemptsOf("m"))
		})
	}
}

func TestCountedCopies_KeepCountAcrossRestarts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for _, kind := range []Type{Shared, KeyShared, Exclusive, Failover} {
		t.Run(kind.String(), func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			b := v.broker()
			j := newJournal()
			s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: kind, CountedCopies: true}
			options := settle.Options{MaxAttempts: 3, DeadLetter: topic + "-dead"}
			t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(ctx, settle.Message{Body: []byte("m"), Key: "k", ID: "first"}))
			for i := range 3 {
				var calls atomic.Int32
				r := run(t, j, s, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
					if calls.Add(1) > 1 {
						<-ctx.Done() // the drain releases the message for the next runtime
					}
					return settle.Retry(errFault)
				}, options, func(rt *settle.Runtime) { rt.DrainTimeout = time.Millisecond })
				await(t, "the message was not settled", func() bool { return j.settlements("m") > i })
				r.stop()
			}
			assert.Equal(t, []int{1, 2, 3}, slices.Compact(j.attemptsOf("m")))
			dead, err := v.readAll(options.DeadLetter)
			require.NoError(t, err)
			require.Len(t, dead, 1)
			properties := dead[0].Properties()
			assert.Equal(t, "first", properties[PropertyID])
			assert.Equal(t, "3", properties[settle.HeaderDeadAttempt])
			assert.NotContains(t, properties, PropertyAttempts)
			assert.Equal(t, "k", dead[0].Key())
		})
	}
}

// Another settle subscription on the same topic acknowledges counted copies without handling them.
func TestCountedCopies_SkippedByOtherSubscriptions(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.do(http.MethodPut, path(topic)+"/subscription/other", map[string]any{"ledgerId": -1, "entryId": -1, "partitionIndex": -1})
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	j := newJournal()
	other := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, failing(j, map[string]int{"m": 3}), settle.Options{})
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
	r.stop()
	publish(t, &Publisher{Broker: b, Topic: topic}, "last")
	r = run(t, other, &Subscription{Broker: b, Topic: topic, SubscriptionName: "other"}, ack, settle.Options{})
	await(t, "the last message was not delivered", func() bool { return other.ackedOf([]string{"m", "last"}) == 2 })
	await(t, "the copies are not gone", func() bool {
		s, err := v.stats(topic, 0)
		return err == nil && s.Subscriptions["other"].MsgBacklog == 0
	})
	r.stop()
	assert.Equal(t, []int{1}, other.attemptsOf("m"))
}

// A dead letter has the fields of the original and the details of the failure. It survives an
// unload with no consumer connected, because DeadLetterSubscription retains it.
func TestDeadLetter_KeepsFieldsAndSurvivesUnload(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, DeadLetterSubscription: "keeper"}
	options := settle.Options{MaxAttempts: 2, DeadLetter: topic + "-dead"}
	t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
	event := time.UnixMilli(1_600_000_000_000)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Send(ctx, Message{
		Message:     settle.Message{ID: "one", Key: "k", Body: []byte("m"), Headers: settle.Headers{"tenant": "a"}},
		OrderingKey: "o", EventTime: event,
	}))
	j := newJournal()
	r := run(t, j, s, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errFault) }, options)
	await(t, "the message was not dead-lettered", func() bool { return j.settlements("m") == 2 })
	r.stop()
	v.awaitEmptyBacklog(topic)

	v.unload(options.DeadLetter)
	keeper, err := v.raw.Subscribe(client.ConsumerOptions{Topic: options.DeadLetter, SubscriptionName: "keeper", Type: client.Shared})
	require.NoError(t, err)
	defer keeper.Close()
	m, err := keeper.Receive(ctx)
	require.NoError(t, err)
	assert.Equal(t, "m", string(m.Payload()))
	assert.Equal(t, "k", m.Key())
	assert.Equal(t, "o", m.OrderingKey())
	assert.Equal(t, event.UnixMilli(), m.EventTime().UnixMilli())
	properties := m.Properties()
	assert.Equal(t, "a", properties["tenant"])
	assert.Equal(t, "one", properties[PropertyID])
	full, _ := fullName(topic)
	assert.Equal(t, full, properties[PropertyRealTopic])
	assert.NotEmpty(t, properties[PropertyOriginID])
	assert.NotEmpty(t, properties[PropertyPublished])
	assert.Equal(t, "2", properties[settle.HeaderDeadAttempt])
	assert.Equal(t, errFault.Error(), properties[settle.HeaderDeadCause])
	assert.Equal(t, s.Name(), properties[settle.HeaderDeadSource])
	assert.Zero(t, m.RedeliveryCount(), "creating the subscription did not consume the message")
}

// The source opens although a consumer of another type is connected to the dead-letter
// subscription.
func TestDeadLetterSubscription_InUseWithAnotherType(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	reader, err := v.raw.Subscribe(client.ConsumerOptions{Topic: topic + "-dead", SubscriptionName: subscriptionName, Type: client.Exclusive})
	require.NoError(t, err)
	defer reader.Close()
	t.Cleanup(func() { v.remove(topic+"-dead", 0) })
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
	assert.NoError(t, runOnce(t, s, settle.Options{MaxAttempts: 2, DeadLetter: topic + "-dead"}, time.Minute))
}

// One runtime both writes dead letters and consumes them as Exclusive. Both sources start, although
// creating the dead-letter subscription briefly connects a consumer of another type.
func TestDeadLetterSubscription_ConsumedBySameRuntime(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for range scaled(2, 5) {
		topic := v.topic(0, subscriptionName)
		deadTopic := v.topic(0, "")
		b := v.broker()
		j := newJournal()
		rt := &settle.Runtime{Logger: quiet, Observer: j.observer()}
		rt.Handle(&Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(errFault)
		}, settle.Options{MaxAttempts: 2, DeadLetter: deadTopic})
		rt.Handle(&Subscription{Broker: b, Topic: deadTopic, SubscriptionName: subscriptionName, Type: Exclusive}, ack, settle.Options{})
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() { done <- rt.Run(ctx) }()
		publish(t, &Publisher{Broker: b, Topic: topic}, "m")
		await(t, "the dead letter was not handled", func() bool { return j.ackedOf([]string{"m"}) == 1 || len(done) > 0 })
		cancel()
		require.NoError(t, receive(t, done))
	}
}

// ackTimeout is longer than any test, so it passes only through elapse.
const ackTimeout = time.Hour

// elapse advances the clock by which the session of d measures AckTimeout. The deliveries that have
// timed out are revoked when it returns.
func elapse(d *settle.Delivery, by time.Duration) {
	w := trackerOf(d)
	w.mu.Lock()
	for timed := w.oldest; timed != nil; timed = timed.extra.newer {
		timed.extra.since -= int64(by)
	}
	w.mu.Unlock()
	w.expire()
}

func trackerOf(d *settle.Delivery) *tracker { return d.Native.(*delivery).from.owner.tracker }

// isTimed reports whether AckTimeout is running for d.
func isTimed(d *settle.Delivery) bool {
	w := trackerOf(d)
	w.mu.Lock()
	defer w.mu.Unlock()
	return d.Native.(*delivery).extra.timed
}

// AckTimeout revokes the delivery of a hanging handler. The handler's late ack has no effect, and
// the redelivery counts as the next attempt.
func TestAckTimeout_RevokesHangingHandler(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	for name, c := range map[string]struct {
		kind   Type
		copies bool
		batch  int
	}{
		"shared": {Shared, false, 0}, "shared, batches": {Shared, false, 5}, "exclusive, copies": {Exclusive, true, 0},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "shared" {
				services.Extended(t)
			}
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			b := v.broker()
			publish(t, inBatches(b, topic, c.batch), "m", "other")
			j := newJournal()
			s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: c.kind, CountedCopies: c.copies, AckTimeout: ackTimeout}
			var cause atomic.Value
			late := make(chan struct{})
			r := run(t, j, s, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				if string(d.Body) == "m" && d.Attempt == 1 {
					await(t, "the other message was not acknowledged", func() bool { return j.ackedOf([]string{"other"}) == 1 })
					elapse(d, ackTimeout/2)
					assert.True(t, isTimed(d), "the delivery was revoked early")
					elapse(d, ackTimeout/2)
					<-ctx.Done()
					cause.Store(context.Cause(ctx))
					<-late // until the redelivery reaches its handler
					return settle.Ack()
				}
				if string(d.Body) == "m" {
					close(late)
					await(t, "the late settlement did not fail", func() bool { return len(j.errors()) > 0 })
				}
				return settle.Ack()
			}, settle.Options{Workers: 4})
			await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m", "other"}) == 2 })
			r.stop()
			assert.ErrorIs(t, cause.Load().(error), settle.ErrLeaseLost)
			require.Len(t, j.errors(), 1)
			assert.ErrorIs(t, j.errors()[0], settle.ErrLeaseLost)
			assert.Equal(t, []int{1, 2}, j.attemptsOf("m"))
			assert.Equal(t, []int{1}, j.attemptsOf("other"), "the other message of the batch is not redelivered")
			v.awaitEmptyBacklog(topic)
		})
	}
}

// A RetryAfter delay longer than AckTimeout is honoured, because no handler runs during it.
func TestAckTimeout_IgnoresHeldMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	const short = 200 * time.Millisecond
	held := make(chan *settle.Delivery, 1)
	j := newJournal()
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, AckTimeout: ackTimeout}
	r := run(t, j, s, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return settle.RetryAfter(short, errFault)
		}
		held <- d
		return settle.RetryAfter(3*ackTimeout, errFault)
	}, settle.Options{})
	d := receive(t, held)
	await(t, "the timeout did not stop", func() bool { return !isTimed(d) })
	elapse(d, 2*ackTimeout)
	r.stop()
	times := j.timesOf("m")
	require.Len(t, times, 2)
	assert.GreaterOrEqual(t, times[1].Sub(times[0]), short)
	assert.Zero(t, j.noticeCount(settle.NoticeLeaseLost))
	assert.Empty(t, j.errors())

	run(t, j, s, ack, settle.Options{})
	v.awaitEmptyBacklog(topic)
}

// With AckTimeout set, messages do not queue for a worker, so none times out before its handler
// starts.
func TestAckTimeout_IgnoresPrefetchedMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	all := numbered(30)
	publish(t, &Publisher{Broker: b, Topic: topic}, all...)
	options := settle.Options{Workers: 1, Prefetch: 64, MaxAttempts: 1, DeadLetter: topic + "-dead"}
	t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
	j := newJournal()
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, AckTimeout: ackTimeout}
	handled := 0 // needs no lock: there is one worker
	r := run(t, j, s, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		// The timeout of an earlier message runs until its settlement begins.
		await(t, "an earlier message was not acknowledged", func() bool { return j.ackedOf(all) == handled })
		handled++
		elapse(d, ackTimeout/4) // a message that waited for four others would time out
		return settle.Ack()
	}, options)
	await(t, "not every message was acknowledged", func() bool { return j.ackedOf(all) == len(all) })
	r.stop()
	assert.Zero(t, j.noticeCount(settle.NoticeLeaseLost))
}

// One subscription consumes and retries messages of a partitioned and a non-partitioned topic.
func TestSubscription_ConsumesSeveralTopics(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	one := v.topic(3, subscriptionName)
	two := v.topic(0, subscriptionName)
	b := v.broker()
	all := numbered(30)
	publish(t, &Publisher{Broker: b, Topic: one}, all[:15]...)
	publish(t, &Publisher{Broker: b, Topic: two}, all[15:]...)
	j := newJournal()
	s := &Subscription{Broker: b, Topics: []string{one, two}, SubscriptionName: subscriptionName, CountedCopies: true}
	fails := map[string]int{all[0]: 2, all[20]: 2}
	r := run(t, j, s, failing(j, fails), settle.Options{Workers: 4})
	await(t, "not every message was acknowledged", func() bool { return j.ackedOf(all) == len(all) })
	r.stop()
	assert.Equal(t, []int{1, 2, 3}, j.attemptsOf(all[0]))
	assert.Equal(t, []int{1, 2, 3}, j.attemptsOf(all[20]))
}
