package pulsar

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

const (
	validOrder   = `{"ID":7}`
	invalidOrder = `{"ID":"7"}`
)

var ackOrder = settle.JSON(func(context.Context, struct{ ID int }, *settle.Delivery) settle.Outcome { return settle.Ack() })

func deadBodies(t testing.TB, s *Subscription) []string {
	t.Helper()
	letters, _, err := deadletter.List(testContext(t), s.DeadLetters(s.DeadLetterName()), deadletter.Query{})
	require.NoError(t, err)
	return bodies(letters)
}

func TestJobs_DeadLettersGoToOwnTopicByDefault(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	s := v.newJobs(v.broker())
	j := newJournal()
	run(t, j, s, ackOrder, settle.Options{})
	publish(t, s, invalidOrder)
	j.awaitSettled(t, invalidOrder)
	assert.Equal(t, []string{invalidOrder}, deadBodies(t, s))
}

func TestJobs_BatchDeadLettersGoToOwnTopicByDefault(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	s := v.newJobs(v.broker())
	publish(t, s, "m")
	j := newJournal()
	rt := &settle.Runtime{Logger: quiet, Observer: j.observer()}
	rt.HandleBatch(s, func(_ context.Context, batch []*settle.Delivery) []settle.Outcome {
		return slices.Repeat([]settle.Outcome{settle.DeadLetter(errFault)}, len(batch))
	}, settle.Options{})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	j.awaitSettled(t, "m")
	cancel()
	require.NoError(t, receive(t, done))
	assert.Equal(t, []string{"m"}, deadBodies(t, s))
}

func TestJobs_StartsWithoutAccessToDefaultDeadLetterTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	guest, _ := v.asGuest()
	s := v.newJobs(guest)
	for _, topic := range []string{s.RetryTopic, s.DeadLetterName()} {
		v.do(http.MethodPut, path(topic), nil)
	}
	v.grantGuest(s.Topic, permConsume, permProduce)
	v.grantGuest(s.RetryTopic, permConsume, permProduce)
	assert.Equal(t, "DeadLetter", requireConfigError(t, s, settle.Options{MaxAttempts: 3}).Setting)
	assert.Equal(t, "DeadLetter", requireConfigError(t, s, settle.Options{DeadLetter: s.DeadLetterName()}).Setting)

	j := newJournal()
	run(t, j, s, ackOrder, settle.Options{})
	publish(t, s, invalidOrder, validOrder)
	j.awaitSettled(t, validOrder)
	await(t, "the dead letter was not reported", func() bool { return j.noticeCount(settle.NoticeRefused) > 0 })
	assert.Zero(t, j.settlements(invalidOrder))
}

func TestDefaultBackoff_NeedsAttemptCountsThatSurviveARestart(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	plain := &Subscription{Broker: v.broker(), Topic: v.topic(0, subscriptionName), SubscriptionName: subscriptionName}
	options := settle.JobOptions(1, plain.DeadLetterName())
	assert.Equal(t, "Backoff", requireConfigError(t, plain, options).Setting)

	handles := func(s *Subscription, o settle.Options) {
		j := newJournal()
		r := run(t, j, s, ackOrder, o)
		publish(t, s, validOrder)
		j.awaitSettled(t, validOrder)
		r.stop()
	}
	options.Backoff.Max = time.Hour
	handles(plain, options)

	failover := v.newJobs(v.broker())
	failover.Type = Failover
	failover.DurableDelays = false
	handles(failover, settle.JobOptions(1, failover.DeadLetterName()))
}

func TestSubscription_KeepsDeadLetterWithoutDestination(t *testing.T) {
	t.Parallel()
	for _, kind := range []Type{Shared, Failover} {
		t.Run(kind.String(), func(t *testing.T) {
			if kind != Shared {
				services.Extended(t)
			}
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			s := &Subscription{Broker: v.broker(), Topic: v.topic(0, subscriptionName), SubscriptionName: subscriptionName, Type: kind}
			s.NoDeadLetterSubscription = true // so it gets no topic at first use
			publish(t, s, invalidOrder, validOrder)
			j := newJournal()
			r := run(t, j, s, ackOrder, settle.Options{})
			j.awaitSettled(t, validOrder)
			await(t, "the dead letter was not reported", func() bool {
				require.Zero(t, j.settlements(invalidOrder))
				return slices.ContainsFunc(j.noticesOf(settle.NoticeRefused), func(n settle.Notice) bool {
					return errors.Is(n.Err, settle.ErrNoDeadLetter)
				})
			})
			r.stop()
			assert.Equal(t, invalidOrder, string(take(t, open(t, s, newJournal()), 1)[0].Body))
		})
	}
}

func TestSubscription_DropsDeadLettersWithNoDeadLetter(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	s := v.newJobs(v.broker())
	j := newJournal()
	run(t, j, s, failing(j, map[string]int{"m": 9}), settle.Options{DeadLetter: settle.NoDeadLetter, MaxAttempts: 2, MaxCrashes: 3})
	publish(t, s, "m")
	await(t, "the message was not dropped", func() bool { return j.settlements("m") == 2 })
	v.awaitEmptyBacklog(s.RetryTopic)
	assert.Equal(t, []int{1, 2}, j.attemptsOf("m"))
	assert.Empty(t, j.warnings())
	_, err := v.stats(s.DeadLetterName(), 0)
	assert.Error(t, err, "the dead-letter topic was created")
}

func TestSubscription_DefaultDeadLetter(t *testing.T) {
	b := brokerAt(t, nil, unusedAddress(t))
	consumesOwn := b.Jobs("orders", "billing")
	consumesOwn.Topic = ""
	consumesOwn.Topics = []string{"orders", "public/default/orders-billing-dead"}
	for _, c := range []struct {
		source  *Subscription
		name    string
		discard bool
	}{
		{b.Jobs("orders", "billing"), "orders-billing-dead", false},
		{consumesOwn, "", false},
		{&Subscription{Broker: b, Topic: "orders", SubscriptionName: "billing"}, "", false},
		{&Subscription{Broker: b, Topic: "orders", SubscriptionName: "billing", Broadcast: true}, "", true},
	} {
		name, discard := settle.Options{}.DeadLetterFor(c.source)
		assert.Equal(t, c.name, name)
		assert.Equal(t, c.discard, discard)
		assert.NoError(t, c.source.Check(settle.Registration{DeadLetter: name, NoDeadLetter: discard}))
	}
}
