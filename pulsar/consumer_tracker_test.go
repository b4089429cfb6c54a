package pulsar

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// deliveriesAt returns a delivery for each entry ID on a topic.
func deliveriesAt(topic string, entries ...int64) (all []*delivery) {
	for _, entry := range entries {
		all = append(all, deliveryOf(&message{topic: topic, id: idAt(1, entry)}, 1))
	}
	return all
}

func (w *tracker) tryClaim(d *delivery) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.claim(d)
}

func (w *tracker) lockAndFinish(d *delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.finish(d)
}

// admitRevoked admits deliveries and returns the older deliveries that they revoke.
func (w *tracker) admitRevoked(arrived ...*delivery) []*delivery {
	_, taken, _ := w.admit(arrived)
	return taken
}

func TestTracker_DeliveryIsClaimedOnce(t *testing.T) {
	w := newTracker(0, nil)
	d := deliveriesAt("t", 1)[0]
	assert.Empty(t, w.admitRevoked(d))
	require.NoError(t, w.tryClaim(d))
	assert.ErrorIs(t, w.tryClaim(d), settle.ErrLeaseLost, "while another settler has claimed it")
	w.mu.Lock()
	w.unclaim(d)
	w.mu.Unlock()
	require.NoError(t, w.tryClaim(d), "after it was unclaimed")
	w.lockAndFinish(d)
	assert.ErrorIs(t, w.tryClaim(d), settle.ErrLeaseLost, "after it was settled")
	assert.Empty(t, slices.Collect(w.owners.all()))
}

// A redelivered message belongs to the newer delivery. The older one can no longer be settled.
func TestTracker_NewerDeliveryRevokesOlder(t *testing.T) {
	w := newTracker(0, nil)
	old := deliveriesAt("t", 1)[0]
	other := deliveriesAt("u", 1)[0]
	newer := deliveriesAt("t", 1)[0]
	assert.Empty(t, w.admitRevoked(old, other), "the same ID on another topic is a different message")
	assert.Equal(t, []*delivery{old}, w.admitRevoked(newer))
	assert.ErrorIs(t, w.tryClaim(old), settle.ErrLeaseLost)
	assert.NoError(t, w.tryClaim(other))
	assert.NoError(t, w.tryClaim(newer))
	w.lockAndFinish(old) // this must not remove the newer delivery
	assert.Len(t, slices.Collect(w.owners.all()), 2)
}

func TestTracker_TracksBatchMessagesSeparately(t *testing.T) {
	w := newTracker(0, nil)
	first := deliveryOf(&message{topic: "t", id: client.NewMessageID(1, 1, 0, 0)}, 1)
	second := deliveryOf(&message{topic: "t", id: client.NewMessageID(1, 1, 1, 0)}, 1)
	assert.Empty(t, w.admitRevoked(first, second))
	w.lockAndFinish(first)
	assert.NoError(t, w.tryClaim(second))
}

func TestTracker_DeactivateRevokesOneTopic(t *testing.T) {
	w := newTracker(time.Minute, nil)
	gone := deliveriesAt("t", 1, 2)
	kept := deliveriesAt("u", 1)
	w.admit(append(gone, kept...))
	assert.ElementsMatch(t, gone, w.deactivate("t"))
	assert.ErrorIs(t, w.tryClaim(gone[0]), settle.ErrLeaseLost)
	assert.NoError(t, w.tryClaim(kept[0]))

	in, _, _ := w.admit(deliveriesAt("t", 3))
	assert.Empty(t, in, "prefetched messages of an inactive topic are dropped")
	w.activate("t")
	in, _, _ = w.admit(deliveriesAt("t", 3))
	assert.Empty(t, in, "they are also dropped after reactivation")
	again := deliveriesAt("t", 3)
	again[0].epoch, _ = w.epoch("t")
	in, _, _ = w.admit(again)
	assert.Len(t, in, 1, "messages fetched after reactivation are admitted")
	w.end()
}

func TestTracker_AckTimeoutRevokesDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var taken []*delivery
		var when []time.Duration
		start := time.Now()
		w := newTracker(time.Second, func(all []*delivery) {
			taken = append(taken, all...)
			when = append(when, time.Since(start))
		})
		all := deliveriesAt("t", 1, 2, 3, 4)
		w.admit(all[:2])
		time.Sleep(400 * time.Millisecond)
		w.admit(all[2:])
		w.lockAndFinish(all[0]) // settled in time
		require.NoError(t, w.tryClaim(all[1]))

		w.mu.Lock()
		w.unclaim(all[1]) // its settlement failed
		w.mu.Unlock()
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.Equal(t, all[2:], taken)
		assert.Equal(t, []time.Duration{1400 * time.Millisecond}, when, "neither early nor late")
		assert.ErrorIs(t, w.tryClaim(all[2]), settle.ErrLeaseLost)
		assert.NoError(t, w.tryClaim(all[1]), "the timeout does not apply once the handler has returned")

		w.admit(deliveriesAt("t", 9))
		w.end()
		time.Sleep(time.Hour)
		synctest.Wait()
		assert.Len(t, taken, 2, "no timeout fires after end")
	})
}

func TestRedelivery_WaitsForDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newRedelivery(30 * time.Millisecond)
		all := deliveriesAt("t", 1, 2, 3)
		a.add(all[0])
		time.Sleep(10 * time.Millisecond)
		a.add(all[1])
		a.add(all[2])
		assert.Empty(t, a.take(nil, 10), "not early")
		<-a.due
		assert.Equal(t, all[:1], a.take(nil, 10))
		<-a.due
		assert.Equal(t, all[1:2], a.take(nil, 1), "no more than was asked for")
		<-a.due
		assert.Equal(t, all[2:], a.take(nil, 10))

		a.add(deliveriesAt("t", 4)[0])
		time.Sleep(10 * time.Millisecond)
		a.add(deliveriesAt("u", 4)[0])
		a.dropTopic("t")
		<-a.due
		assert.Empty(t, a.take(nil, 10), "the delivery that was due first was dropped with its topic")
		<-a.due
		left := a.take(nil, 10)
		require.Len(t, left, 1)
		assert.Equal(t, "u", left[0].native.Topic())

		a.add(all[0])
		a.end()
		a.add(all[0])
		time.Sleep(time.Hour)
		assert.Empty(t, a.take(nil, 10), "nothing is redelivered after end")
	})
}

func TestRedelivery_KeepsEveryField(t *testing.T) {
	m := orders()
	m.properties = map[string]string{
		"tenant": "a", PropertyID: "id", settle.HeaderType: "order", settle.HeaderCorrelationID: "c", settle.HeaderContentType: "text/plain", settle.HeaderExpires: "4000000000000",
	}
	c := &consumer{set: &settings{Subscription: &Subscription{Type: Exclusive}}, redelivery: newRedelivery(0)}
	c.redeliver([]*delivery{deliveryOf(m, 0)})
	<-c.redelivery.due
	again := c.redelivery.take(nil, 2)
	c.redelivery.end()
	require.False(t, again[0].Expires.IsZero())
	assert.Equal(t, []*delivery{deliveryOf(m, 0)}, again)
}

func TestNacks_WaitUntilSentOrTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n nacks
		start := time.Now()
		n.wait(time.Second)
		assert.Zero(t, time.Since(start), "no nack is pending")

		n.add(idAt(1, 1))
		n.add(idAt(1, 2))
		go func() {
			time.Sleep(10 * time.Millisecond)
			n.sent([]client.MessageID{idAt(1, 1)})
			time.Sleep(10 * time.Millisecond)
			n.sent([]client.MessageID{idAt(1, 2), idAt(7, 7)})
		}()
		n.wait(time.Second)
		assert.Equal(t, 20*time.Millisecond, time.Since(start))

		n.add(idAt(1, 3))
		n.wait(time.Second)
		assert.Equal(t, 1020*time.Millisecond, time.Since(start), "the wait ends at the timeout")
		n.sent([]client.MessageID{idAt(1, 3)})
	})
}
