package pulsar

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The broker delivers up to one tick early on Shared and KeyShared, and immediately on the other types.
func TestDelay_NeverEndsEarly(t *testing.T) {
	t.Parallel()
	const delay = 700 * time.Millisecond
	for _, kind := range []Type{Shared, KeyShared, Exclusive, Failover} {
		t.Run(kind.String(), func(t *testing.T) {
			if kind == KeyShared || kind == Failover {
				services.Extended(t)
			}
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			s := &Subscription{Broker: v.broker(), Topic: v.topic(0, subscriptionName), SubscriptionName: subscriptionName, Type: kind}
			j := newJournal()
			run(t, j, s, ack, settle.Options{})
			p := &Publisher{Broker: s.Broker, Topic: s.Topic}
			publish(t, p, "connect")
			due := time.Now().Add(delay)
			require.NoError(t, p.Send(testContext(t),
				Message{Message: settle.Message{Body: []byte("tomorrow"), Delay: 24 * time.Hour}},
				Message{Message: settle.Message{Body: []byte("Delay"), Delay: delay}},
				Message{Message: settle.Message{Body: []byte("DeliverAt")}, DeliverAt: due},
			))
			for _, name := range []string{"Delay", "DeliverAt"} {
				j.awaitSettled(t, name)
				assert.GreaterOrEqual(t, j.timesOf(name)[0].Sub(due), time.Duration(0), name)
				assert.Equal(t, 1, j.settlements(name))
			}
			assert.Empty(t, j.attemptsOf("tomorrow"))
			assert.Empty(t, j.warnings())
		})
	}
}

func TestDelay_OfJobNeverEndsEarly(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const delay = 700 * time.Millisecond
	v := serverOf(t, services.Pulsar)
	s := v.newJobs(v.broker())
	j := newJournal()
	run(t, j, s, ack, settle.Options{})
	publish(t, s, "connect")
	began := time.Now()
	require.NoError(t, s.Publish(testContext(t), settle.Message{Body: []byte("m"), Delay: delay}))
	j.awaitSettled(t, "m")
	assert.GreaterOrEqual(t, j.timesOf("m")[0].Sub(began), delay)
	assert.Equal(t, []int{1}, j.attemptsOf("m"))
}

func TestDelay_DoesNotHoldUpListing(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.setPolicy(topic, "delayedDelivery", map[string]any{"active": false, "tickTime": 1000})
	b := v.broker()
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(testContext(t), settle.Message{Body: []byte("m"), Delay: time.Hour}))
	live := deadletter.Query{Filter: deadletter.Filter{AllowLive: true}}
	letters, _, err := deadletter.List(testContext(t), b.DeadLetters(topic, subscriptionName), live)
	require.NoError(t, err)
	assert.Equal(t, []string{"m"}, bodies(letters))
}

// The client library would overflow, and publish without a delay.
func TestDelay_BeyondRangeIsRejected(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	p := &Publisher{Broker: v.broker(), Topic: v.topic(0, subscriptionName)}
	for _, m := range []Message{{Message: settle.Message{Delay: math.MaxInt64}}, {DeliverAt: time.Now().AddDate(300, 0, 0)}} {
		err := p.Send(testContext(t), m)
		assert.True(t, settle.IsPermanent(err), "%v", err)
		assert.ErrorContains(t, err, "100 years")
	}
}

func TestDurableDelays_AboveTopicLimitSurviveRestart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const delay = 4 * time.Second
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	v.setPolicy(topic, "delayedDelivery", map[string]any{"active": true, "tickTime": 1000, "maxDeliveryDelayInMillis": 1})
	s := durable(v.broker(), topic)
	publish(t, s, "m")
	first := open(t, s, newJournal())
	batch := []settle.Settlement{{Delivery: take(t, first, 1)[0], Verdict: settle.Verdict{Action: settle.ActionRetry, Delay: delay}}}
	failed := time.Now()
	await(t, "the retry was not settled", func() bool {
		first.Settle(testContext(t), batch)
		return batch[0].Err == nil
	})
	closeSession(t, first)
	assert.Equal(t, 2, take(t, open(t, s, newJournal()), 1)[0].Attempt)
	assert.GreaterOrEqual(t, time.Since(failed), delay)
}
