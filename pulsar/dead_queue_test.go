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
	"github.com/settlemq/settle/internal/services"
)

// graveyard is a topic, one for its dead letters, and who looks at them.
type graveyard struct {
	*server
	topic, dead string
	source      *Subscription
	letters     deadletter.Queue
	journal     *journal
}

// newGraveyard has the service dead-letter messages of those names, whose order is kept.
func newGraveyard(t testing.TB, partitions int, names ...string) *graveyard {
	t.Helper()
	v := serverOf(t, services.Pulsar)
	g := &graveyard{server: v, topic: v.topic(0, subscriptionName), dead: v.topic(partitions, subscriptionName), journal: newJournal()}
	g.source = &Subscription{Broker: v.broker(), Topic: g.topic, SubscriptionName: subscriptionName}
	g.letters = g.source.DeadLetters(g.dead)
	together := len(names)
	if together <= 10 { // a few die one after the other, as tests look at their order
		together = 1
	}
	p := &Publisher{Broker: v.broker(), Topic: g.topic}
	for some := range slices.Chunk(names, together) {
		publish(t, p, some...)
		g.serve(g.source, settle.DeadLetter(errFault), some)
	}
	return g
}

// serve runs a service that gives all messages that outcome, until those of names had it, and no others came.
func (g *graveyard) serve(s *Subscription, o settle.Outcome, names []string) {
	g.t.Helper()
	j := newJournal()
	r := run(g.t, j, s, func(context.Context, *settle.Delivery) settle.Outcome { return o }, settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: g.dead})
	await(g.t, "not every message came", func() bool {
		return !slices.ContainsFunc(names, func(name string) bool { return j.settlements(name) == 0 })
	})
	r.stop()
	for _, name := range names {
		assert.Equal(g.t, []int{1}, j.attemptsOf(name), name)
	}
	assert.Len(g.t, j.attempts, len(names), "others came: %v", j.attempts)
}

// list reads all letters in pages.
func (g *graveyard) list(query deadletter.Query) (all []*deadletter.Letter) {
	g.t.Helper()
	for more := true; more; more = query.After != "" {
		page, next, err := deadletter.List(soon(g.t), g.letters, query)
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

// sendBack sends letters back, of which none is refused.
func (g *graveyard) sendBack(f deadletter.Filter) int {
	g.t.Helper()
	r, err := deadletter.SendBack(soon(g.t), g.letters, f, deadletter.Options{})
	require.NoError(g.t, err)
	require.Empty(g.t, r.Refusals)
	return r.Done
}

// A letter goes to the subscription that it came from, and to no other of the topic; if that is gone, to all.
func TestSentBackToOneSubscription(t *testing.T) {
	t.Parallel()
	g := newGraveyard(t, 0, "a", "b")
	other := &Subscription{Broker: g.broker(), Topic: g.topic, SubscriptionName: "other"}
	g.serve(other, settle.Ack(), []string{"a", "b"})
	first := g.list(deadletter.Query{})
	slices.SortFunc(first, func(x, y *deadletter.Letter) int { return bytes.Compare(x.Message.Body, y.Message.Body) }) // two workers: either may have died first
	require.Equal(t, []string{"a", "b"}, bodies(first))

	require.Equal(t, 1, g.sendBack(deadletter.Filter{IDs: []string{first[0].ID}}))
	publish(t, &Publisher{Broker: g.broker(), Topic: g.topic}, "last")
	g.serve(g.source, settle.Ack(), []string{"a", "last"})
	g.serve(other, settle.Ack(), []string{"last"})
	g.settledAll(g.topic)

	g.do(http.MethodDelete, path(g.topic)+"/subscription/"+subscriptionName, nil)
	require.Equal(t, 1, g.sendBack(deadletter.Filter{}))
	g.serve(other, settle.Ack(), []string{"b"})
}

// Dead letters of a subscription that is on one partition alone go back to that partition.
func TestSentBackToOnePartition(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	part := v.topic(4, "") + "-partition-3"
	g := &graveyard{server: v, topic: part, dead: v.topic(0, subscriptionName), source: &Subscription{Broker: v.broker(), Topic: part, SubscriptionName: subscriptionName}}
	g.letters = g.source.DeadLetters(g.dead)
	names := numbered(8)
	publish(t, &Publisher{Broker: g.broker(), Topic: part}, names...)
	g.serve(g.source, settle.DeadLetter(errFault), names)
	assert.Equal(t, len(names), g.sendBack(deadletter.Filter{}))
	g.serve(g.source, settle.Ack(), names)
}

// Who dies in another client's hands is a letter as any other.
func TestDeadLettersOfAnotherClient(t *testing.T) {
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
		m, err := other.Receive(soon(t))
		require.NoError(t, err)
		original[string(m.Payload())] = messageID(m.ID())
		other.Nack(m)
	}
	v.settledAll(topic)
	other.Close()

	b := v.broker()
	letters, _, err := deadletter.List(soon(t), b.DeadLetters(dead, "dlq"), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 3)
	for _, l := range letters {
		full, _ := fullName(topic)
		assert.Equal(t, full, l.To)
		assert.Empty(t, l.Message.Headers)
		assert.WithinDuration(t, time.Now(), l.At, time.Minute)
	}
	r, err := deadletter.SendBack(soon(t), b.DeadLetters(dead, "dlq"), deadletter.Filter{}, deadletter.Options{})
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
	await(t, "not all came back", func() bool { return j.ackedOf([]string{"a", "b", "c"}) == 3 })
	for _, l := range letters {
		assert.Equal(t, l.Message.ID, ids[string(l.Message.Body)])
	}
}

// Of a topic in partitions each letter is shown once, whatever the pages.
func TestDeadLettersInPartitions(t *testing.T) {
	t.Parallel()
	names := numbered(scaled(12, 40))
	g := newGraveyard(t, 3, names...)
	for _, size := range scaled([]int{5}, []int{3, 7, 100}) {
		got := bodies(g.list(deadletter.Query{Limit: size}))
		slices.Sort(got)
		require.Equal(t, names, got)
	}
	all := g.list(deadletter.Query{})
	require.ElementsMatch(t, names, bodies(all))
	one, err := deadletter.Get(soon(t), g.letters, all[len(all)*3/4].ID)
	require.NoError(t, err)
	assert.Equal(t, all[len(all)*3/4].Message, one.Message)
	depth, err := g.source.Depth(soon(t), g.dead)
	require.NoError(t, err)
	assert.Equal(t, len(names), *depth.Dead)
	assert.Equal(t, len(names), g.sendBack(deadletter.Filter{}))
	assert.Empty(t, g.list(deadletter.Query{}))
	g.serve(g.source, settle.Ack(), names)
}

// Of letters that were published as one some go, and the others stay: each is shown once, now and later.
func TestDeadLettersThatWerePublishedAsOne(t *testing.T) {
	t.Parallel()
	g := newGraveyard(t, 0)
	g.letters = g.source.deadLetters(g.dead) // without the guard: these messages have no dead-letter properties
	names := numbered(10)
	other := newJournal()
	run(t, other, &Subscription{Broker: g.broker(), Topic: g.dead, SubscriptionName: "other"}, ack, settle.Options{})
	g.publishAsOne(g.dead, names)
	all := g.list(deadletter.Query{Limit: 3})
	require.Equal(t, names, bodies(all))
	to := deadletter.Options{To: g.topic}
	for _, some := range [][]int{{3}, {0, 8}} {
		var ids []string
		for _, i := range some {
			ids = append(ids, all[i].ID)
		}
		r, err := deadletter.SendBack(soon(t), g.letters, deadletter.Filter{IDs: ids}, to)
		require.NoError(t, err)
		require.Equal(t, len(ids), r.Done)
		all = g.list(deadletter.Query{Limit: 3})
	}
	require.Equal(t, []string{names[1], names[2], names[4], names[5], names[6], names[7], names[8]}, bodies(all))
	r, err := deadletter.SendBack(soon(t), g.letters, deadletter.Filter{}, to)
	require.NoError(t, err)
	require.Equal(t, 7, r.Done)
	g.serve(g.source, settle.Ack(), names)
	assert.Empty(t, g.list(deadletter.Query{}))
	g.settledAll(g.dead)
	publish(t, &Publisher{Broker: g.broker(), Topic: g.dead}, "last")
	await(t, "the other subscription has not all", func() bool { return other.ackedOf(append(names, "last")) == len(names)+1 })
	for _, name := range names {
		assert.Equal(t, []int{1}, other.attemptsOf(name), "another subscription sees nothing of it")
	}
}

// The broker hands a consumer so many unacknowledged messages and no more. All letters are shown nevertheless.
func TestMoreDeadLettersThanAConsumerMayHold(t *testing.T) {
	t.Parallel()
	names := numbered(scaled(120, 300))
	g := newGraveyard(t, 0, names...)
	g.policy(g.dead, "maxUnackedMessagesOnConsumer", 100)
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
	assert.Equal(t, before, g.sendBack(deadletter.Filter{Until: middle}))
	assert.Equal(t, len(names)-before, g.sendBack(deadletter.Filter{}))
}

// Several who look at once see all letters each.
func TestDeadLettersSeenByMany(t *testing.T) {
	t.Parallel()
	names := numbered(scaled(12, 30))
	g := newGraveyard(t, 0, names...)
	var looking sync.WaitGroup
	for range scaled(3, 8) {
		looking.Go(func() {
			letters, _, err := deadletter.List(soon(t), g.letters, deadletter.Query{})
			assert.NoError(t, err)
			assert.ElementsMatch(t, names, bodies(letters), "they may have died in another order")
		})
	}
	looking.Wait()
}

// What cannot be looked at is refused with the reason, and nothing is made.
func TestNoDeadLettersToLookAt(t *testing.T) {
	t.Parallel()
	g := newGraveyard(t, 0)
	list := func(topic, subscription string) error {
		_, _, err := deadletter.List(soon(t), g.source.Broker.DeadLetters(topic, subscription), deadletter.Query{})
		return err
	}
	missing := newName()
	require.ErrorContains(t, list(missing, subscriptionName), "does not exist")
	_, err := g.stats(missing, 0)
	require.Error(t, err, "the topic was made")
	require.ErrorContains(t, list(g.dead, "nobody"), "there is no such subscription")
	await(t, "no subscription is left", func() bool { // the broker forgets the one that asked a moment after it has answered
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
	depth, err := g.source.Depth(soon(t), g.dead)
	require.NoError(t, err)
	assert.Nil(t, depth.Dead)
	assert.Equal(t, 0, *depth.Ready)
}

// All that a message has goes back with it.
func TestSentBackWhole(t *testing.T) {
	t.Parallel()
	g := newGraveyard(t, 0)
	ofBytes := base64.StdEncoding.EncodeToString([]byte{0, 0xff, 3})
	event := time.UnixMilli(1_600_000_000_000)
	for _, key := range []string{ofBytes, "order123"} {
		g.publishKey(g.topic, key, key == ofBytes)
	}
	p := &Publisher{Broker: g.broker(), Topic: g.topic, Schema: client.NewStringSchema(nil)}
	require.NoError(t, p.Send(soon(t), Message{
		Message: settle.Message{ID: "id-1", Key: "k", Headers: settle.Headers{"h": "v"}, Body: []byte("whole")}, OrderingKey: "o", EventTime: event,
	}))
	names := []string{ofBytes, "order123", "whole"}
	before, err := g.all(g.topic)
	require.NoError(t, err)
	g.serve(g.source, settle.DeadLetter(errFault), names)
	for _, to := range []string{"", g.topic + "-2"} {
		if to != "" {
			g.do(http.MethodPut, path(to), nil)
			defer g.remove(to, 0)
			g.serve(g.source, settle.DeadLetter(errFault), names)
		}
		r, err := deadletter.SendBack(soon(t), g.letters, deadletter.Filter{}, deadletter.Options{To: to})
		require.NoError(t, err)
		require.Equal(t, 3, r.Done, "%v", r.Refusals)
		at := to
		if to == "" {
			at = g.topic
		}
		after, err := g.all(at)
		require.NoError(t, err)
		after = after[len(after)-3:]
		for _, m := range after { // in whatever order they died
			was := before[slices.IndexFunc(before, func(was client.Message) bool { return bytes.Equal(was.Payload(), m.Payload()) })]
			assert.Equal(t, was.Key(), m.Key())
			assert.Equal(t, was.OrderingKey(), m.OrderingKey())
			assert.Equal(t, was.EventTime(), m.EventTime())
			assert.Equal(t, was.SchemaVersion() == nil, m.SchemaVersion() == nil)
			for name, value := range was.Properties() {
				assert.Equal(t, value, m.Properties()[name], name)
			}
			full, _ := fullName(at)
			is, err := g.source.Broker.readKeyFlag(soon(t), full, m.ID())
			require.NoError(t, err)
			assert.Equal(t, m.Key() == ofBytes, is, "the key %q is one of bytes", m.Key())
		}
	}
}

// However long the broker takes to say how many letters there are, those that it says are left are waited for.
func TestLettersFromADistance(t *testing.T) {
	t.Parallel()
	b := distant(t, stallTime/2, frame(commandStatsAnswer, withNumber(nil, statsBacklog, 3)), frame(commandLastAnswer, nil), subscribed)
	dead := &deadLetters{broker: b, topic: "dead", subscription: "billing"}
	for name, chunked := range map[string]bool{"alone": false, "in chunks": true} {
		p := &partWalk{deadWalk: &deadWalk{deadLetters: dead}, topic: "dead", chunked: chunked, lastArrival: time.Now()}
		p.checkIdle(soon(t), t.Context())
		assert.NoError(t, p.err, name)
		assert.False(t, p.done, name)
		assert.Greater(t, time.Since(p.lastArrival), stallTime, "the broker was not slow")
		assert.False(t, p.extraSession, "no other session is opened")
	}
}

func TestLetterID(t *testing.T) {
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
