package pulsar

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A second Failover consumer takes over one of two partitions. The first consumer's in-flight
// deliveries of that partition fail with ErrLeaseLost, and the others can still be acknowledged.
func TestFailover_TakeoverRevokesDeliveries(t *testing.T) {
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
	await(t, "the loss was not reported", func() bool { return j.noticeCount(settle.NoticeLeaseLost) >= len(byTopic[taken]) })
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

// Messages that were prefetched before a takeover are dropped, even after the topic returns. The
// other consumer has handled them, or the broker redelivers them.
func TestFailover_TakeoverDropsPrefetchedMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(1, subscriptionName) // on a partition, the consumer whose name sorts first is active
	all := numbered(100)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	publish(t, p, all...)
	consume := func(name string) *consumer {
		return open(t, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, Type: Failover, ConsumerName: name, ReceiverQueue: 50}, newJournal())
	}
	c := consume("b")
	take(t, c, 16)
	await(t, "the prefetch queue did not fill", func() bool { return len(c.messages) == cap(c.messages) })
	other := consume("a")
	for _, d := range take(t, other, len(all)) {
		require.NoError(t, settleAs(other, d, settle.ActionAck))
	}
	closeSession(t, other)
	await(t, "the first consumer did not become active again", func() bool {
		c.tracker.mu.Lock()
		defer c.tracker.mu.Unlock()
		return len(c.tracker.inactive) == 0
	})
	publish(t, p, "last")
	last := take(t, c, 1)[0]
	assert.Equal(t, "last", string(last.Body))
	assert.NoError(t, settleAs(c, last, settle.ActionAck))
}

// The broker's last notification says that the consumer is inactive, but it still sends messages.
// The session ends, and the next one receives them. The broker does this only in a race of a few
// milliseconds, so the test injects the notification.
func TestFailover_WrongInactiveNoticeEndsSession(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(2, subscriptionName)
	b := v.broker()
	last := topic + partitionMark + "1"
	publish(t, &Publisher{Broker: b, Topic: last}, "m")
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: Failover}
	c := open(t, s, newJournal())
	from := take(t, c, 1)[0].Native.(*delivery).from
	await(t, "the session did not end", func() bool {
		if _, theirs := c.tracker.epoch(from.topic); !theirs { // repeat, because the real notification may arrive late
			c.BecameInactive(from.native, from.topic, 1)
		}
		return c.isLost()
	})
	assert.ErrorIs(t, c.lostErr, errInactiveDelivery)
	closeSession(t, c)
	assert.Equal(t, "m", string(take(t, open(t, s, newJournal()), 1)[0].Body))
}

// A redelivery request from an inactive consumer does not disturb the active one.
func TestFailover_InactiveRedeliveryRequestIsHarmless(t *testing.T) {
	services.Extended(t)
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
	closeSession(t, waiting) // after this, the broker has processed the request
	publish(t, p, "second")
	assert.Equal(t, "second", string(take(t, active, 1)[0].Body))
	assert.NoError(t, settleAs(active, first, settle.ActionAck))
}

// The broker may send messages before it announces that the consumer is active again. The session
// survives if a notification follows within announceWait.
func TestFailover_WaitsForLateNotification(t *testing.T) {
	services.Extended(t)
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
