package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

func TestSharedCopyTopic_IsRejectedInOneProcess(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	orders := c.subscription(1)
	orders.RetryTopic = c.topic(1)
	v := c.serve(orders, settle.Options{}, acknowledge)
	refunds := orders
	refunds.Topic = c.topic(1)
	_, err := c.open(refunds, "")
	assert.ErrorContains(t, err, "give each subscription its own topic")
	refunds.RetryTopic = ""
	refunds.RedriveTopic = orders.RetryTopic
	_, err = c.open(refunds, "")
	assert.ErrorContains(t, err, "RedriveTopic")
	v.stop()
	_, err = c.open(refunds, "")
	assert.NoError(t, err)
}

func TestSharedCopyTopic_KeepsCopiesForTheirSubscription(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	orders := c.subscription(1)
	orders.RetryTopic = c.topic(1)
	orders.LongDelay = time.Millisecond
	refunds := orders
	refunds.Broker = c.broker()
	refunds.Topic = c.topic(1)
	failOnce := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return settle.RetryAfter(time.Millisecond, errHandler)
		}
		return settle.Ack()
	}
	first := c.serve(orders, settle.Options{}, failOnce)
	first.awaitPartitions(2) // it keeps the retry topic
	second := c.serve(refunds, settle.Options{}, failOnce)
	c.awaitCommitted(refunds, 0, 0)
	ordered := c.fill(orders.Topic, 0, 0, 10)
	refunded := c.fill(refunds.Topic, 0, 10, 20)
	first.awaitSettled(20)
	first.awaitNotice(settle.NoticeWeakened, refunds.Topic)
	first.stop()
	second.awaitSettled(20)
	assert.ElementsMatch(t, append(ordered, ordered...), first.handled())
	assert.ElementsMatch(t, append(refunded, refunded...), second.handled())
}

func TestRetryTopic_DeliversCopiesFromATopicThatTheGroupHasLeft(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	origins := []string{uniqueName(), c.topic(1)} // deleted, and without offsets
	for _, origin := range origins {
		r := &kgo.Record{Topic: s.RetryTopic, Value: []byte(origin)}
		addText(r, HeaderFor, targetOf(s.Group, origin))
		addNumber(r, HeaderAttempts, 2)
		c.produce(r)
	}
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(2)
	require.ElementsMatch(t, origins, v.handled())
	assert.Equal(t, 3, v.deliveries()[0].Attempt)
}
