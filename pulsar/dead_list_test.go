package pulsar

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestDeadLetters_WorkWithRestrictedSubscriptionTypes(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, allowed := range map[Type][]string{Shared: {"Shared", "Key_Shared"}, KeyShared: {"Key_Shared"}, Failover: {"Failover"}, Exclusive: {"Exclusive"}} {
		t.Run(kind.String(), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			space := v.namespace(false, true)
			v.do(http.MethodPost, "namespaces/"+space+"/subscriptionTypesEnabled", allowed)
			g := &deadFixture{server: v, topic: space + "/orders", dead: space + "/failed"}
			g.source = &Subscription{Broker: v.broker(), Topic: g.topic, SubscriptionName: subscriptionName, Type: kind, CountedCopies: true}
			g.letters = g.source.DeadLetters(g.dead)
			names := numbered(3)
			for _, name := range names { // a key that looks like base64 is inspected by a subscription, too
				require.NoError(t, (&Publisher{Broker: g.source.Broker, Topic: g.topic, CreateTopics: true}).Publish(testContext(t), settle.Message{Key: "abcd", Body: []byte(name)}))
			}
			g.serve(g.source, settle.DeadLetter(errFault), names)
			depth, err := g.source.Depth(testContext(t), g.dead)
			require.NoError(t, err)
			assert.Equal(t, new(3), depth.Dead)
			assert.ElementsMatch(t, names, bodies(g.list(deadletter.Query{Limit: 2})))
			assert.Equal(t, 3, g.redrive(deadletter.Filter{}))
			g.serve(g.source, settle.Ack(), names)
		})
	}
}

// The test measures the heap, so it does not run in parallel with others.
func TestDeadLetters_ListDoesNotAccumulateBodies(t *testing.T) {
	services.Extended(t)
	const count, size = 16, 1 << 20
	g := newDeadFixture(t, 0)
	p := &Publisher{Broker: g.broker(), Topic: g.dead}
	for range count {
		require.NoError(t, p.Publish(testContext(t), settle.Message{Body: make([]byte, size), Headers: settle.Headers{settle.HeaderDeadSource: "test"}}))
	}
	before := int64(heap())
	visited := 0
	err := g.letters.Walk(testContext(t), deadletter.Query{Preview: 100}, func(l *deadletter.Letter) deadletter.Action {
		visited++
		assert.Equal(t, size, l.Size)
		s, err := g.stats(g.dead, 0)
		require.NoError(t, err)
		sub := s.Subscriptions[subscriptionName]
		ahead := 2 * len(sub.Consumers) // a walk adds a consumer if the broker stalls
		assert.LessOrEqual(t, sub.UnackedMessages, visited+ahead, "the broker has sent too far ahead")
		if visited == count {
			assert.Less(t, int64(heap())-before, int64(count*size/2), "visited bodies are retained")
		}
		return deadletter.ActionKeep
	})
	require.NoError(t, err)
	assert.Equal(t, count, visited)
}

func TestDeadLetters_LiveTopicIsRejected(t *testing.T) {
	t.Parallel()
	g := newDeadFixture(t, 0, "redriven")
	require.Equal(t, 1, g.redrive(deadletter.Filter{}))
	fresh := g.server.topic(0, subscriptionName)
	retried := g.server.topic(0, subscriptionName)
	for _, topic := range []string{fresh, retried} {
		publish(t, &Publisher{Broker: g.source.Broker, Topic: topic}, "m")
	}
	c := open(t, &Subscription{Broker: g.source.Broker, Topic: retried, SubscriptionName: subscriptionName, CountedCopies: true}, newJournal())
	require.NoError(t, settleAs(c, take(t, c, 1)[0], settle.ActionRetry))
	closeSession(t, c)
	for _, topic := range []string{g.topic, fresh, retried} {
		queue := g.source.Broker.DeadLetters(topic, subscriptionName)
		_, err := deadletter.Delete(testContext(t), queue, deadletter.Filter{}, deadletter.Options{})
		var live *deadletter.LiveQueueError
		require.ErrorAs(t, err, &live)
		letters, _, err := deadletter.List(testContext(t), queue, deadletter.Query{Filter: deadletter.Filter{AllowLive: true}})
		require.NoError(t, err)
		assert.Len(t, letters, 1)
	}
}

// A consumer of the dead-letter topic retries with a copy, whose Published is that of the original.
func TestDeadLetters_TimeSurvivesCountedRetry(t *testing.T) {
	m := orders() // published in 2023
	before := time.Now().Truncate(time.Millisecond)
	m.properties = deadCopy(deliveryOf(m, 1), "pulsar: here", errFault).Properties
	assert.WithinRange(t, readLetter(deliveryOf(m, 1)).At, before, time.Now())
	m.properties = retryCopy(deliveryOf(m, 1)).Properties
	assert.WithinRange(t, readLetter(deliveryOf(m, 2)).At, before, time.Now())
}

// A long listing starts over with a prefetch. It still visits each letter once, in order.
func TestDeadLetters_LongListKeepsOrder(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	g := newDeadFixture(t, 0)
	names := numbered(sampleLetters + 100)
	p := &Publisher{Broker: g.broker(), Topic: g.dead}
	publish(t, p, names...)
	var got []string
	err := g.source.deadLetters(g.dead).Walk(testContext(t), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
		got = append(got, string(l.Message.Body))
		if len(got) == 1 {
			publish(t, p, "dead-lettered during the walk")
		}
		if len(got) == sampleLetters+1 {
			await(t, "there is no prefetch", func() bool {
				s, err := g.stats(g.dead, 0)
				return err == nil && s.Subscriptions[subscriptionName].UnackedMessages > len(got)+10
			})
		}
		return deadletter.ActionKeep
	})
	require.NoError(t, err)
	assert.Equal(t, names, got)
}
