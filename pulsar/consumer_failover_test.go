package pulsar

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
)

// On Failover another consumer may take a topic over while messages are in work
// here: those are the other's then.
func TestFailoverTakesOver(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(2, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, numbered(20)...)
	j := newJournal()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Failover, ConsumerName: "a"}, j)
	all := take(t, c, 16)
	byTopic := make(map[string][]*settle.Delivery)
	for _, d := range all {
		at := d.Native.(*delivery).native.Topic()
		byTopic[at] = append(byTopic[at], d)
	}
	require.Len(t, byTopic, 2)

	other := open(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: Failover, ConsumerName: "b"}, newJournal())
	taken := take(t, other, 1)[0].Native.(*delivery).native.Topic()
	await(t, "the loss was not told", func() bool { return j.noticed(settle.NoticeLeaseLost) >= len(byTopic[taken]) })
	for at, deliveries := range byTopic {
		for _, d := range deliveries {
			err := settleAs(c, d, settle.ActionAck)
			if at == taken {
				assert.ErrorIs(t, err, settle.ErrLeaseLost)
			} else {
				assert.NoError(t, err)
			}
		}
	}
}

// What was fetched ahead of a topic that another consumer took over is void, also once the topic is back: the other has
// handled it, or the broker sends it again.
func TestWhatWasFetchedBeforeATakeoverIsVoid(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(1, subscriptionName) // in a partition the first name has it
	all := numbered(100)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	publish(t, p, all...)
	consume := func(name string) *consumer {
		return open(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: Failover, ConsumerName: name, ReceiverQueue: 50}, newJournal())
	}
	c := consume("b")
	take(t, c, 16)
	await(t, "nothing is fetched ahead", func() bool { return len(c.messages) == cap(c.messages) })
	other := consume("a")
	for _, d := range take(t, other, len(all)) {
		require.NoError(t, settleAs(other, d, settle.ActionAck))
	}
	shut(t, other)
	await(t, "the topic does not come back", func() bool {
		c.tracker.mu.Lock()
		defer c.tracker.mu.Unlock()
		return len(c.tracker.inactive) == 0
	})
	publish(t, p, "last")
	last := take(t, c, 1)[0]
	assert.Equal(t, "last", string(last.Body))
	assert.NoError(t, settleAs(c, last, settle.ActionAck))
}

// The broker's last word is that the topic is another's, and it is ours: nothing is left lying. The broker errs so only
// in a race of some milliseconds, so the test says the word for it.
func TestATopicIsOursAgainstTheBrokersWord(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(2, subscriptionName)
	b := v.broker()
	last := topic + partitionMark + "1"
	publish(t, &Publisher{Broker: b, Topic: last}, "m")
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Failover}
	c := open(t, s, newJournal())
	from := take(t, c, 1)[0].Native.(*delivery).from
	await(t, "the session goes on without the topic", func() bool {
		if _, theirs := c.tracker.epoch(from.topic); !theirs { // the true word may come late
			c.BecameInactive(from.native, from.topic, 1)
		}
		return c.isLost()
	})
	assert.ErrorIs(t, c.lostErr, errInactiveDelivery)
	shut(t, c)
	assert.Equal(t, "m", string(take(t, open(t, s, newJournal()), 1)[0].Body))
}

// To ask again for a topic that is another's disturbs neither of the two.
func TestAskingAgainTakesNothingFromAnother(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(1, subscriptionName)
	b := v.broker()
	p := &Publisher{Broker: b, Topic: topic}
	consume := func(name string) *consumer {
		return open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Failover, ConsumerName: name}, newJournal())
	}
	active := consume("a")
	waiting := consume("b")
	publish(t, p, "first")
	first := take(t, active, 1)[0]
	waiting.requestRedelivery(waiting.natives[0], 0)
	waiting.nacks.wait(time.Minute)
	shut(t, waiting) // the broker has heard it then
	publish(t, p, "second")
	assert.Equal(t, "second", string(take(t, active, 1)[0].Body))
	assert.NoError(t, settleAs(active, first, settle.ActionAck))
}

// The broker may send messages before it tells that a topic is ours again.
func TestTheBrokersWordIsWaitedFor(t *testing.T) {
	for name, word := range map[string]func(*tracker){
		"ours":                func(w *tracker) { w.activate("t") },
		"another's once more": func(w *tracker) { w.deactivate("t") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &consumer{tracker: newTracker(0, nil), redelivery: newRedelivery(0), lost: make(chan struct{}), notify: func(settle.Notice) {}}
				c.tracker.deactivate("t")
				c.fetched("t")
				time.Sleep(announceWait - time.Millisecond)
				word(c.tracker)
				time.Sleep(time.Hour)
				assert.False(t, c.isLost())
			})
		})
	}
}
