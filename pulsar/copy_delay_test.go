package pulsar

import (
	"context"
	"math"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

func durable(b *Broker, topic string) *Subscription {
	return &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, DurableDelays: true}
}

// delayAllButFresh acks the message "fresh" and retries every other one after the delay.
func delayAllButFresh(delay time.Duration) settle.Handler {
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if string(d.Body) == "fresh" {
			return settle.Ack()
		}
		return settle.RetryAfter(delay, errFault)
	}
}

func (j *journal) awaitSettled(t testing.TB, names ...string) {
	t.Helper()
	await(t, "not every message was settled", func() bool {
		return !slices.ContainsFunc(names, func(name string) bool { return j.settlements(name) == 0 })
	})
}

func TestDurableDelays_SurviveRestartAndUnload(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const delay = 3 * time.Second
	for _, kind := range []Type{Shared, KeyShared} {
		t.Run(kind.String(), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			b := v.broker()
			s := durable(b, topic)
			s.Type = kind
			options := settle.Options{MaxAttempts: 2, DeadLetter: v.topic(0, "")}
			v.publishBatch(topic, []string{"m", "fresh"})
			first := open(t, s, newJournal())
			got := take(t, first, 2)
			failed := time.Now()
			batch := []settle.Settlement{{Delivery: got[0], Verdict: settle.Verdict{Action: settle.ActionRetry, Delay: delay}}}
			await(t, "the retry was not stored", func() bool {
				first.Settle(testContext(t), batch)
				return batch[0].Err == nil
			})
			require.NoError(t, settleAs(first, got[1], settle.ActionAck))
			closeSession(t, first)
			v.unload(topic)

			j := newJournal()
			run(t, j, s, delayAllButFresh(delay), options)
			j.awaitSettled(t, "m")
			assert.Equal(t, []int{2}, j.attemptsOf("m"))
			assert.GreaterOrEqual(t, j.timesOf("m")[0].Sub(failed), delay)
			letters, _, err := deadletter.List(testContext(t), b.DeadLetters(options.DeadLetter, subscriptionName), deadletter.Query{})
			require.NoError(t, err)
			assert.Equal(t, []string{"m"}, bodies(letters))
			stored, err := v.deadLetters(options.DeadLetter)
			require.NoError(t, err)
			assert.NotContains(t, stored[0].Headers, dueProperty)
		})
	}
}

func TestDurableDelays_WaitInBroker(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	j := newJournal()
	s := durable(b, topic)
	s.MaxHeld = 1
	log := new(logText)
	run(t, j, s, delayAllButFresh(math.MaxInt64), settle.JobOptions(2, v.topic(0, "")), func(rt *settle.Runtime) { rt.Logger = log.logger() })
	assert.NotContains(t, log.String(), "WARN")
	p := &Publisher{Broker: b, Topic: topic}
	waiting := numbered(100)
	publish(t, p, waiting...)
	j.awaitSettled(t, waiting...)
	publish(t, p, "fresh")
	j.awaitSettled(t, "fresh")

	stats, err := v.stats(topic, 0)
	require.NoError(t, err)
	assert.Zero(t, stats.Subscriptions[subscriptionName].UnackedMessages)
	depth, err := s.Depth(testContext(t), "")
	require.NoError(t, err)
	assert.Equal(t, new(len(waiting)), depth.Unsettled)
	assert.Empty(t, j.warnings())
}

func TestDurableDelays_SkippedByOtherSubscriptions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	others := newJournal()
	run(t, others, &Subscription{Broker: b, Topic: topic, SubscriptionName: "shared", DurableDelays: true}, ack, settle.Options{})
	run(t, others, &Subscription{Broker: b, Topic: topic, SubscriptionName: "failover", Type: Failover}, ack, settle.Options{})
	j := newJournal()
	s := &script{outcomes: []settle.Outcome{settle.RetryAfter(2*time.Second, errFault)}}
	run(t, j, durable(b, topic), s.handle, settle.Options{})
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
	await(t, "the other subscriptions have a backlog", func() bool {
		stats, err := v.stats(topic, 0)
		return err == nil && stats.Subscriptions["shared"].MsgBacklog+stats.Subscriptions["failover"].MsgBacklog == 0
	})
	assert.Len(t, others.attemptsOf("m"), 2, "each handles only the original")
}

func TestDurableDelays_DelayedDeliveryDisabled(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.setPolicy(topic, "delayedDelivery", map[string]any{"active": false, "tickTime": 1000})
	b := v.broker()
	j := newJournal()
	s := durable(b, topic)
	s.MaxHeld = 2
	waiting := numbered(10)
	publish(t, &Publisher{Broker: b, Topic: topic}, waiting...)
	r := run(t, j, s, delayAllButFresh(time.Hour), settle.Options{Prefetch: 2})
	await(t, "MaxHeld did not stop receiving", func() bool { return j.noticeCount(settle.NoticeHoldsFull) > 0 })
	r.stop()
	assert.Contains(t, j.warnings(), "enable delayed delivery")
	for _, name := range waiting {
		assert.NotContains(t, j.attemptsOf(name), 2, name)
	}
}

func TestDurableDelays_AboveTopicLimitWaitInProcess(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.setPolicy(topic, "delayedDelivery", map[string]any{"active": true, "tickTime": 1000, "maxDeliveryDelayInMillis": 1000})
	b := v.broker()
	j := newJournal()
	run(t, j, durable(b, topic), delayAllButFresh(time.Hour), settle.Options{})
	p := &Publisher{Broker: b, Topic: topic}
	publish(t, p, "m")
	j.awaitSettled(t, "m")
	publish(t, p, "fresh")
	j.awaitSettled(t, "fresh")
	assert.Equal(t, []int{1}, j.attemptsOf("m"))
	assert.Contains(t, j.warnings(), "wait in memory")
	assert.Contains(t, j.warnings(), "no limit below the longest delay")
	assert.Equal(t, 1, v.backlogOf(topic))
}

// The broker does not know of a failure whose delay passed in the process, so the next retry must not
// use its count.
func TestDurableDelays_RejectedCopyKeepsAttempts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const delay = 3 * time.Second
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	v.setMaxMessageSize(topic, 1)
	j := newJournal()
	s := &script{outcomes: []settle.Outcome{settle.RetryAfter(delay, errFault), settle.Retry(errFault)}}
	run(t, j, durable(b, topic), s.handle, settle.Options{})
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
	assert.Equal(t, []int{1, 2, 3}, j.attemptsOf("m"))
	times := j.timesOf("m")
	assert.GreaterOrEqual(t, times[1].Sub(times[0]), delay)
}

func TestDurableDelays_DeferralPublishesNoCopy(t *testing.T) {
	t.Parallel()
	const delay = 300 * time.Millisecond
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	c := open(t, durable(b, topic), newJournal())
	batch := []settle.Settlement{{Delivery: take(t, c, 1)[0], Verdict: settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: delay}}}
	deferred := time.Now()
	c.Settle(testContext(t), batch)
	require.NoError(t, batch[0].Err)
	assert.Equal(t, 1, take(t, c, 1)[0].Attempt)
	assert.GreaterOrEqual(t, time.Since(deferred), delay)
	stats, err := v.stats(topic, 0)
	require.NoError(t, err)
	assert.Equal(t, 1, stats.MsgInCounter)
}

// See staggerOneIn.
func TestDurableDelays_EqualDelaysDoNotStallReloadedTopic(t *testing.T) {
	services.TestAll(t)
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	j := newJournal()
	waiting := numbered(52_000)
	publish(t, inBatches(b, topic, 500), waiting...)
	r := run(t, j, durable(b, topic), delayAllButFresh(time.Hour), settle.Options{Prefetch: 500})
	j.awaitSettled(t, waiting...)
	r.stop()
	v.unload(topic)
	run(t, j, durable(b, topic), ack, settle.Options{})
	publish(t, &Publisher{Broker: b, Topic: topic}, "fresh")
	j.awaitSettled(t, "fresh")
}

func TestDurableDelays_NeedProducePermission(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.namespace(false, true) + "/orders"
	v.do(http.MethodPut, path(topic), nil)
	v.grantGuest(topic, permConsume)
	b, _ := v.asGuest()
	config := requireConfigError(t, durable(b, topic), settle.Options{})
	assert.Equal(t, "DurableDelays", config.Setting)
	assert.Contains(t, config.Fix, permProduce)

	v.grantGuest(topic, permConsume, permProduce)
	j := newJournal()
	run(t, j, durable(b, topic), delayAllButFresh(time.Hour), settle.Options{})
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	j.awaitSettled(t, "m")
	assert.Empty(t, j.warnings())
}

func TestDelayCopy_StaggersOnlyDeliveryTime(t *testing.T) {
	due := time.Now().Add(time.Hour)
	early := make(map[time.Duration]int)
	stored := make(map[string]bool)
	for range 50_000 {
		m := &client.ProducerMessage{Properties: make(map[string]string)}
		delayCopy(m, due)
		early[due.Sub(m.DeliverAt)]++
		stored[m.Properties[dueProperty]] = true
	}
	assert.Positive(t, early[staggerBy])
	assert.Greater(t, early[0], 49_000)
	assert.Len(t, stored, 1)
}

func TestPublish_OmitsForwardedDueTime(t *testing.T) {
	properties, err := toProperties(settle.Headers{dueProperty: "1"})
	require.NoError(t, err)
	assert.Empty(t, properties)
}

func TestRedelivery_ShortDelayOvertakesLongOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRedelivery(time.Second)
		all := deliveriesAt("t", 1, 2, 3)
		r.hold(all[2], time.Now().Add(time.Hour))
		r.hold(all[1], time.Now().Add(time.Minute))
		r.add(all[0])
		for i, held := range []int64{2, 1, 0} {
			<-r.due
			assert.Equal(t, all[i:i+1], r.take(nil, 10))
			assert.Equal(t, held, r.held.Load())
		}
	})
}
