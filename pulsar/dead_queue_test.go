package pulsar

import (
	"bytes"
	"context"
	"encoding/base64"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// deadFixture is a topic, its dead-letter topic, and the dead-letter queue that reads the latter.
type deadFixture struct {
	*server
	topic, dead string
	source      *Subscription
	letters     deadletter.Queue
	journal     *journal
}

// newDeadFixture publishes a message for each name and dead-letters it. Up to ten messages keep
// their order.
func newDeadFixture(t testing.TB, partitions int, names ...string) *deadFixture {
	t.Helper()
	v := serverOf(t, services.Pulsar)
	g := &deadFixture{server: v, topic: v.topic(0, subscriptionName), dead: v.topic(partitions, subscriptionName), journal: newJournal()}
	g.source = &Subscription{Broker: v.broker(), Topic: g.topic, SubscriptionName: subscriptionName}
	g.letters = g.source.DeadLetters(g.dead)
	together := len(names)
	if together <= 10 { // dead-letter one at a time, because tests check the order
		together = 1
	}
	p := &Publisher{Broker: v.broker(), Topic: g.topic}
	for some := range slices.Chunk(names, together) {
		publish(t, p, some...)
		g.serve(g.source, settle.DeadLetter(errFault), some)
	}
	return g
}

// serve runs a handler that returns o until the named messages are settled. It checks that each was
// delivered once, and that no other message was delivered.
func (g *deadFixture) serve(s *Subscription, o settle.Outcome, names []string) {
	g.t.Helper()
	j := newJournal()
	r := run(g.t, j, s, func(context.Context, *settle.Delivery) settle.Outcome { return o }, settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: g.dead})
	await(g.t, "not every message was delivered", func() bool {
		return !slices.ContainsFunc(names, func(name string) bool { return j.settlements(name) == 0 })
	})
	r.stop()
	for _, name := range names {
		assert.Equal(g.t, []int{1}, j.attemptsOf(name), name)
	}
	assert.Len(g.t, j.attempts, len(names), "unexpected messages were delivered: %v", j.attempts)
}

// list reads all dead letters, page by page.
func (g *deadFixture) list(query deadletter.Query) (all []*deadletter.Letter) {
	g.t.Helper()
	for more := true; more; more = query.After != "" {
		page, next, err := deadletter.List(testContext(g.t), g.letters, query)
		require.NoError(g.t, err)
		all = append(all, page...)
		query.After = next
	}
	return all
}

func bodies(letters []*deadletter.Letter) []string {
	var all []string
	for _, l := range letters {
		all = append(all, string(l.Message.Body))
	}
	return all
}

// redrive redrives the dead letters that match f and returns their number. None may be rejected.
func (g *deadFixture) redrive(f deadletter.Filter) int {
	g.t.Helper()
	r, err := deadletter.Redrive(testContext(g.t), g.letters, f, deadletter.Options{})
	require.NoError(g.t, err)
	require.Empty(g.t, r.Refusals)
	return r.Done
}

// A redriven message reaches only the subscription that dead-lettered it. If that subscription was
// deleted, it reaches every subscription of the topic.
func TestRedrive_ReachesOnlyOriginalSubscription(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0, "a", "b")
	other := &Subscription{Broker: g.broker(), Topic: g.topic, SubscriptionName: "other"}
	g.serve(other, settle.Ack(), []string{"a", "b"})
	first := g.list(deadletter.Query{})
	slices.SortFunc(first, func(x, y *deadletter.Letter) int { return bytes.Compare(x.Message.Body, y.Message.Body) }) // either may have been dead-lettered first
	require.Equal(t, []string{"a", "b"}, bodies(first))

	require.Equal(t, 1, g.redrive(deadletter.Filter{IDs: []string{first[0].ID}}))
	publish(t, &Publisher{Broker: g.broker(), Topic: g.topic}, "last")
	g.serve(g.source, settle.Ack(), []string{"a", "last"})
	g.serve(other, settle.Ack(), []string{"last"})
	g.awaitEmptyBacklog(g.topic)

	g.do(http.MethodDelete, path(g.topic)+"/subscription/"+subscriptionName, nil)
	require.Equal(t, 1, g.redrive(deadletter.Filter{}))
	g.serve(other, settle.Ack(), []string{"b"})
}

// If a subscription consumes a single partition, its dead letters are redriven to that partition.
func TestRedrive_ReturnsToConsumedPartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	part := v.topic(4, "") + "-partition-3"
	g := &deadFixture{server: v, topic: part, dead: v.topic(0, subscriptionName), source: &Subscription{Broker: v.broker(), Topic: part, SubscriptionName: subscriptionName}}
	g.letters = g.source.DeadLetters(g.dead)
	names := numbered(8)
	publish(t, &Publisher{Broker: g.broker(), Topic: part}, names...)
	g.serve(g.source, settle.DeadLetter(errFault), names)
	assert.Equal(t, len(names), g.redrive(deadletter.Filter{}))
	g.serve(g.source, settle.Ack(), names)
}

// Dead letters that the client library's own DLQ policy wrote can be listed and redriven.
func TestDeadLetters_WrittenByAnotherClient(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, "dlq")
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "a", "b", "c")
	other, err := v.raw.Subscribe(client.ConsumerOptions{
		Topic: topic, SubscriptionName: subscriptionName, Type: client.Shared, NackRedeliveryDelay: 10 * time.Millisecond,
		DLQ: &client.DLQPolicy{MaxDeliveries: 2, DeadLetterTopic: dead, ProducerOptions: client.ProducerOptions{SendTimeout: -1}},
	})
	require.NoError(t, err)
	original := make(map[string]string)
	for range 6 {
		m, err := other.Receive(testContext(t))
		require.NoError(t, err)
		original[string(m.Payload())] = messageID(m.ID())
		other.Nack(m)
	}
	v.awaitEmptyBacklog(topic)
	other.Close()

	b := v.broker()
	letters, _, err := deadletter.List(testContext(t), b.DeadLetters(dead, "dlq"), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 3)
	for _, l := range letters {
		full, _ := fullName(topic)
		assert.Equal(t, full, l.To)
		assert.Empty(t, l.Message.Headers)
		assert.WithinDuration(t, time.Now(), l.At, time.Minute)
	}
	r, err := deadletter.Redrive(testContext(t), b.DeadLetters(dead, "dlq"), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 3, r.Done, "%v", r.Refusals)
	j := newJournal()
	var mu sync.Mutex
	ids := make(map[string]string)
	run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		mu.Lock()
		defer mu.Unlock()
		ids[string(d.Body)] = d.ID
		return settle.Ack()
	}, settle.Options{})
	await(t, "not every redriven message was acknowledged", func() bool { return j.ackedOf([]string{"a", "b", "c"}) == 3 })
	for _, l := range letters {
		assert.Equal(t, l.Message.ID, ids[string(l.Message.Body)])
	}
}

// On a partitioned dead-letter topic, each dead letter is listed once for any page size.
func TestDeadLetters_PartitionedTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	names := numbered(scaled(12, 40))
	g := newDeadFixture(t, 3, names...)
	for _, size := range scaled([]int{5}, []int{3, 7, 100}) {
		got := bodies(g.list(deadletter.Query{Limit: size}))
		slices.Sort(got)
		require.Equal(t, names, got)
	}
	all := g.list(deadletter.Query{})
	require.ElementsMatch(t, names, bodies(all))
	one, err := deadletter.Get(testContext(t), g.letters, all[len(all)*3/4].ID)
	require.NoError(t, err)
	assert.Equal(t, all[len(all)*3/4].Message, one.Message)
	depth, err := g.source.Depth(testContext(t), g.dead)
	require.NoError(t, err)
	assert.Equal(t, len(names), *depth.Dead)
	assert.Equal(t, len(names), g.redrive(deadletter.Filter{}))
	assert.Empty(t, g.list(deadletter.Query{}))
	g.serve(g.source, settle.Ack(), names)
}

// Ten dead letters share a batch, and are redriven a few at a time. Each remaining one is still
// listed once, and another subscription of the dead-letter topic sees no duplicates.
func TestRedrive_PartOfABatch(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	g := newDeadFixture(t, 0)
	g.letters = g.source.deadLetters(g.dead) // without the guard: these messages have no dead-letter properties
	names := numbered(10)
	other := newJournal()
	run(t, other, &Subscription{Broker: g.broker(), Topic: g.dead, SubscriptionName: "other"}, ack, settle.Options{})
	g.publishBatch(g.dead, names)
	all := g.list(deadletter.Query{Limit: 3})
	require.Equal(t, names, bodies(all))
	to := deadletter.Options{To: g.topic}
	for _, some := range [][]int{{3}, {0, 8}} {
		var ids []string
		for _, i := range some {
			ids = append(ids, all[i].ID)
		}
		r, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{IDs: ids}, to)
		require.NoError(t, err)
		require.Equal(t, len(ids), r.Done)
		all = g.list(deadletter.Query{Limit: 3})
	}
	require.Equal(t, []string{names[1], names[2], names[4], names[5], names[6], names[7], names[8]}, bodies(all))
	r, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{}, to)
	require.NoError(t, err)
	require.Equal(t, 7, r.Done)
	g.serve(g.source, settle.Ack(), names)
	assert.Empty(t, g.list(deadletter.Query{}))
	g.awaitEmptyBacklog(g.dead)
	publish(t, &Publisher{Broker: g.broker(), Topic: g.dead}, "last")
	await(t, "the other subscription did not receive every message", func() bool { return other.ackedOf(append(names, "last")) == len(names)+1 })
	for _, name := range names {
		assert.Equal(t, []int{1}, other.attemptsOf(name), "the other subscription must not see the replacement copies")
	}
}

// The broker limits a consumer to 100 unacknowledged messages. All dead letters are still listed
// and redriven.
func TestDeadLetters_ExceedUnackedLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	names := numbered(scaled(120, 300))
	g := newDeadFixture(t, 0, names...)
	g.setPolicy(g.dead, "maxUnackedMessagesOnConsumer", 100)
	all := g.list(deadletter.Query{Limit: 1000})
	got := bodies(all)
	slices.Sort(got)
	assert.Equal(t, names, got)
	middle := all[len(all)/2].At
	before := 0
	for _, l := range all {
		if l.At.Before(middle) {
			before++
		}
	}
	assert.Equal(t, before, g.redrive(deadletter.Filter{Until: middle}))
	assert.Equal(t, len(names)-before, g.redrive(deadletter.Filter{}))
}

// Each of several concurrent listings returns every dead letter.
func TestDeadLetters_ConcurrentListings(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	names := numbered(scaled(12, 30))
	g := newDeadFixture(t, 0, names...)
	var listings sync.WaitGroup
	for range scaled(3, 8) {
		listings.Go(func() {
			letters, _, err := deadletter.List(testContext(t), g.letters, deadletter.Query{})
			assert.NoError(t, err)
			assert.ElementsMatch(t, names, bodies(letters), "each listing has every dead letter, in any order")
		})
	}
	listings.Wait()
}

// Listing fails with the reason if the topic or subscription is missing, or if a consumer of
// another type is connected. It creates no topic or subscription.
func TestDeadLetters_UnreadableQueueReportsReason(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0)
	list := func(topic, subscription string) error {
		_, _, err := deadletter.List(testContext(t), g.source.Broker.DeadLetters(topic, subscription), deadletter.Query{})
		return err
	}
	missing := newName()
	require.ErrorContains(t, list(missing, subscriptionName), "does not exist")
	_, err := g.stats(missing, 0)
	require.Error(t, err, "the topic was created")
	require.ErrorContains(t, list(g.dead, "nobody"), "there is no such subscription")
	await(t, "the listing left a subscription behind", func() bool { // the broker removes the probing subscription just after it responds
		s, err := g.stats(g.dead, 0)
		require.NoError(t, err)
		_, left := s.Subscriptions["nobody"]
		return !left
	})

	other, err := g.raw.Subscribe(client.ConsumerOptions{Topic: g.dead, SubscriptionName: subscriptionName, Type: client.Exclusive})
	require.NoError(t, err)
	defer other.Close()
	err = list(g.dead, subscriptionName)
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, err.Error(), "another type")
	depth, err := g.source.Depth(testContext(t), g.dead)
	require.NoError(t, err)
	assert.Nil(t, depth.Dead)
	assert.Equal(t, 0, *depth.Ready)
}

// A redriven message keeps its keys, event time, schema and properties, also on another topic.
func TestRedrive_KeepsEveryField(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	g := newDeadFixture(t, 0)
	binaryKey := base64.StdEncoding.EncodeToString([]byte{0, 0xff, 3})
	event := time.UnixMilli(1_600_000_000_000)
	for _, key := range []string{binaryKey, "order123"} {
		g.publishKey(g.topic, key, key == binaryKey)
	}
	p := &Publisher{Broker: g.broker(), Topic: g.topic, Schema: client.NewStringSchema(nil)}
	require.NoError(t, p.Send(testContext(t), Message{
		Message: settle.Message{ID: "id-1", Key: "k", Headers: settle.Headers{"h": "v"}, Body: []byte("whole")}, OrderingKey: "o", EventTime: event,
	}))
	names := []string{binaryKey, "order123", "whole"}
	before, err := g.readAll(g.topic)
	require.NoError(t, err)
	g.serve(g.source, settle.DeadLetter(errFault), names)
	for _, to := range []string{"", g.topic + "-2"} {
		if to != "" {
			g.do(http.MethodPut, path(to), nil)
			defer g.remove(to, 0)
			g.serve(g.source, settle.DeadLetter(errFault), names)
		}
		r, err := deadletter.Redrive(testContext(t), g.letters, deadletter.Filter{}, deadletter.Options{To: to})
		require.NoError(t, err)
		require.Equal(t, 3, r.Done, "%v", r.Refusals)
		at := to
		if to == "" {
			at = g.topic
		}
		after, err := g.readAll(at)
		require.NoError(t, err)
		after = after[len(after)-3:]
		for _, m := range after { // in the order of dead-lettering, which varies
			was := before[slices.IndexFunc(before, func(was client.Message) bool { return bytes.Equal(was.Payload(), m.Payload()) })]
			assert.Equal(t, was.Key(), m.Key())
			assert.Equal(t, was.OrderingKey(), m.OrderingKey())
			assert.Equal(t, was.EventTime(), m.EventTime())
			assert.Equal(t, was.SchemaVersion() == nil, m.SchemaVersion() == nil)
			for name, value := range was.Properties() {
				assert.Equal(t, value, m.Properties()[name], name)
			}
			full, _ := fullName(at)
			is, err := g.source.Broker.readKeyFlag(testContext(t), full, m.ID())
			require.NoError(t, err)
			assert.Equal(t, m.Key() == binaryKey, is, "wrong binary flag for the key %q", m.Key())
		}
	}
}

// A slow broker reports a backlog of three only after stallTime. The walk keeps waiting for those
// dead letters, and does not treat the delay as a stall.
func TestDeadLetters_WalkWaitsForSlowBroker(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	b := slowBroker(t, stallTime/2, frame(commandStatsAnswer, withNumber(nil, statsBacklog, 3)), frame(commandLastAnswer, nil), subscribed)
	dead := &deadLetters{broker: b, topic: "dead", subscription: "billing"}
	for name, chunked := range map[string]bool{"alone": false, "in chunks": true} {
		p := &partWalk{deadWalk: &deadWalk{deadLetters: dead}, topic: "dead", chunked: chunked, lastArrival: time.Now()}
		p.checkIdle(testContext(t), t.Context())
		assert.NoError(t, p.err, name)
		assert.False(t, p.done, name)
		assert.Greater(t, time.Since(p.lastArrival), stallTime, "the broker was not slow")
		assert.False(t, p.extraSession, "no other session is opened")
	}
}

func TestLetterID_RoundTrips(t *testing.T) {
	for _, id := range []letterID{{0, entryID{12, 0}, -1}, {3, entryID{12, 7}, 0}, {0, entryID{1, 2}, 99}} {
		got, ok := parseLetterID(id.String())
		assert.True(t, ok, id)
		assert.Equal(t, id, got)
	}
	for _, text := range []string{"", "none", "1:2", "1:2:3:", "1:2:3x", "1:2:3:4:5", " 1:2:3"} {
		_, ok := parseLetterID(text)
		assert.False(t, ok, text)
	}
	assert.Equal(t, `a "b`, subscriptionOf((&Subscription{SubscriptionName: `a "b`, Topic: "t"}).Name()))
	assert.Empty(t, subscriptionOf(`rabbit: queue "orders"`))
	assert.Empty(t, subscriptionOf(""))
}
