package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// rejectFirst dead-letters the first record of each partition.
func rejectFirst(_ context.Context, d *settle.Delivery) settle.Outcome {
	if recordOf(d).Offset == 0 {
		return settle.DeadLetter(errHandler)
	}
	return settle.Ack()
}

func TestDeadLetter_WithoutATopicStaysAndBlocksNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.RebalanceTimeout = time.Hour // a rebalance that waited for a parked record would not end
	c.fill(s.Topic, 0, 0, 1000)
	c.fill(s.Topic, 1, 0, 1000)
	first := c.serve(s, settle.Options{}, rejectFirst)
	first.awaitSettled(1998)
	assert.ErrorIs(t, first.awaitNotice(settle.NoticeRefused, "").Err, settle.ErrNoDeadLetter)

	second := c.serve(s, settle.Options{}, rejectFirst)
	second.awaitNotice(settle.NoticeRefused, "")
	first.stop()
	second.awaitCalls(2)
	second.stop()
	assert.Equal(t, 2, c.unfinished(s))

	fixed := c.serve(s, settle.Options{}, acknowledge)
	fixed.awaitSettled(2)
	assert.ElementsMatch(t, []string{"0/0", "1/0"}, fixed.handled())
}

func TestDeadLetter_WithoutATopicBlocksOnlyItsKey(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByKey = true
	for _, body := range []string{"a1", "a2", "b1"} {
		c.produce(&kgo.Record{Topic: s.Topic, Key: []byte(body[:1]), Value: []byte(body)})
	}
	v := c.serve(s, settle.Options{}, rejectFirst)
	v.awaitNotice(settle.NoticeRefused, "")
	v.awaitSettled(1)
	v.stop()
	assert.ElementsMatch(t, []string{"a1", "b1"}, v.handled())
	assert.Equal(t, 2, c.unfinished(s))
}

func TestNoDeadLetter_DropsAfterTheLastAttempt(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	options := settle.Options{MaxAttempts: 2, DeadLetter: settle.NoDeadLetter}
	require.NoError(t, s.Prepare(c.ctx(), options))
	c.fill(s.Topic, 0, 0, 1)
	v := c.serve(*s, options, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errHandler) })
	c.awaitCommitted(*s, 0, 1)
	assert.Len(t, v.handled(), 2)
	assert.False(t, c.hasTopic(s.DeadLetterName()))
}

func TestJobs_DeadLettersToItsOwnTopicByDefault(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	require.NoError(t, s.Prepare(c.ctx(), settle.Options{MaxAttempts: 3}))
	c.eventually("Prepare has created the dead-letter topic", func() bool { return c.hasTopic(s.DeadLetterName()) })

	const body = `{"ID":"7"}`
	for name, handle := range map[string]func(*settle.Runtime, *Subscription){
		"Handle": func(rt *settle.Runtime, s *Subscription) {
			rt.Handle(s, settle.JSON(func(context.Context, struct{ ID int }, *settle.Delivery) settle.Outcome { return settle.Ack() }), settle.Options{})
		},
		"HandleBatch": func(rt *settle.Runtime, s *Subscription) {
			rt.HandleBatch(s, func(context.Context, []*settle.Delivery) []settle.Outcome {
				return []settle.Outcome{settle.DeadLetter(errHandler)}
			}, settle.Options{})
		},
	} {
		s := c.jobs(s.Broker, c.topic(1))
		c.produce(&kgo.Record{Topic: s.Topic, Value: []byte(body)})
		rt := &settle.Runtime{Logger: discard, StartTimeout: patience}
		handle(rt, s)
		c.runUntilCleanup(rt.Run)
		c.awaitCommitted(*s, 0, 1)
		assert.Equal(t, []string{body}, valuesOf(c.records(s.DeadLetterName())), name)
	}
}

// leastJobs returns a result of Jobs whose user may only consume, and use the existing retry and redrive topics.
func (c *cluster) leastJobs() *Subscription {
	user, login := c.user()
	s := c.jobs(c.broker(login), c.topic(1))
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	for _, topic := range []string{s.RetryTopic, s.RedriveTopic} {
		c.createTopic(topic, 1)
		c.allow(user, kmsg.ACLResourceTypeTopic, topic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	}
	return s
}

func TestJobs_StartsWithoutItsDeadLetterTopicUnlessALimitNeedsIt(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.leastJobs()
	c.fill(s.Topic, 0, 0, 2)
	v := c.serve(*s, settle.Options{}, rejectFirst)
	v.awaitSettled(1)
	assert.ErrorIs(t, v.awaitNotice(settle.NoticeRefused, "dead-letter queue").Err, settle.ErrNoDeadLetter)
	v.stop()
	assert.Zero(t, c.committed(*s, 0).At)

	_, err := s.Open(c.ctx(), settle.Registration{DeadLetter: s.DeadLetterName(), Logger: discard})
	var invalid *settle.ConfigError
	require.ErrorAs(t, err, &invalid)
	assert.Equal(t, "DeadLetter", invalid.Setting)
}
