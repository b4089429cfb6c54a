package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func retryFirstAttempt(_ context.Context, d *settle.Delivery) settle.Outcome {
	if d.Attempt == 1 {
		return settle.RetryAfter(time.Millisecond, errHandler)
	}
	return settle.Ack()
}

func TestSharedRetryTopic_SubscriptionsTakeTurns(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, protocol := range map[string]Protocol{"classic": ClassicProtocol, "consumer": ConsumerProtocol} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			orders := c.subscription(1)
			orders.Protocol = protocol
			orders.SessionTimeout = 18 * time.Second
			orders.RetryTopic = c.topic(1)
			orders.LongDelay = time.Millisecond
			refunds := orders
			refunds.Topic = c.topic(1)
			first := c.serve(orders, settle.Options{}, retryFirstAttempt)
			second := c.serve(refunds, settle.Options{}, retryFirstAttempt)
			var ordered, refunded []string
			for from := 0; from < 40; from += 20 { // the retry topic has to move, and then to move back
				ordered = append(ordered, c.fill(orders.Topic, 0, from, from+10)...)
				refunded = append(refunded, c.fill(refunds.Topic, 0, from+10, from+20)...)
				first.awaitSettled(2 * len(ordered))
				second.awaitSettled(2 * len(refunded))
			}
			assert.ElementsMatch(t, append(ordered, ordered...), first.handled())
			assert.ElementsMatch(t, append(refunded, refunded...), second.handled())
		})
	}
}

// A subscription to two topics leaves a copy behind. An unrelated subscription keeps it, and a version
// of the first one without the copy's topic handles it.
func TestRetryTopic_DeliversCopiesFromARemovedTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	s.LongDelay = time.Millisecond
	removed := c.topic(1)
	earlier := s
	earlier.Topic = ""
	earlier.Topics = []string{s.Topic, removed}
	want := c.fill(removed, 0, 0, 1)
	session, got := c.receiveCounted(earlier, 0)
	session.Settle(c.ctx(), []settle.Settlement{{Delivery: got[0], Verdict: settle.Verdict{Action: settle.ActionRetry, Delay: s.LongDelay}}})
	require.NoError(t, session.Close(c.ctx()))

	unrelated := s
	unrelated.Topic = c.topic(1)
	v := c.serve(unrelated, settle.Options{}, acknowledge)
	v.awaitNotice(settle.NoticeWeakened, removed)
	v.stop()
	require.Empty(t, v.handled())

	v = c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(1)
	assert.Equal(t, want, v.handled())
}

func TestRetryTopic_DeliversCopiesFromATopicThatTheGroupHasLeft(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	origins := []string{uniqueName(), c.topic(1)} // deleted, and without offsets
	for _, origin := range origins {
		r := &kgo.Record{Topic: s.RetryTopic, Value: []byte(origin)}
		addText(r, HeaderFor, targetOf(s.Group, origin))
		addText(r, headerSources, origin)
		addNumber(r, HeaderAttempts, 2)
		c.produce(r)
	}
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(2)
	require.ElementsMatch(t, origins, v.handled())
	assert.Equal(t, 3, v.deliveries()[0].Attempt)
}
