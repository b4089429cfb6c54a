package kafka

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// jobs returns the result of Broker.Jobs for a new group. Its topics are deleted when the test ends.
func (c *cluster) jobs(b *Broker, topic string) *Subscription {
	s := b.Jobs(topic, c.group())
	dead := s.DeadLetterName()
	own := []string{s.RetryTopic, s.RedriveTopic, s.derivedTopic("checkpoints"), dead, dead + removedSuffix}
	c.t.Cleanup(func() { _, _ = c.admin.DeleteTopics(c.ctx(), own...) })
	return s
}

func TestJobs_DerivesValidStableNames(t *testing.T) {
	var b *Broker
	for group, want := range map[string]string{
		"billing":                "orders.billing",
		"a/b":                    "orders.a-b-d0dc660d",
		"a b":                    "orders.a-b-57447ac2",
		strings.Repeat("g", 300): "orders." + strings.Repeat("g", 213) + "-a8d43065",
	} {
		s := b.Jobs("orders", group)
		assert.Equal(t, want+".retry", s.RetryTopic)
		assert.Equal(t, want+".redrive", s.RedriveTopic)
		assert.Equal(t, want+".dead", s.DeadLetterName())
		assert.Empty(t, checkTopicName(s.DeadLetterName()+removedSuffix))
	}
}

func TestJobs_JoinsAnExistingGroupAndAddsNothingToItsTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	other := c.consumePlainly(*s)
	c.fill(s.Topic, 0, 0, 1)
	c.eventually("the other client has joined", func() bool { return len(other.handled()) == 1 })

	options := settle.JobOptions(8, s.DeadLetterName())
	options.Timeout = time.Minute
	options.MaxCrashes = 3
	var redriven atomic.Bool
	v := c.serve(*s, options, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		switch r := recordOf(d); {
		case r.Topic == s.RedriveTopic:
			redriven.Store(true)
			return settle.Ack()
		case r.Offset == 1:
			return retryInAnHour(ctx, d)
		}
		return settle.DeadLetter(errors.New("card declined"))
	})
	v.awaitPartitions(rangedPartitions(1) + 1) // of the retry and redrive topics
	other.stop()
	c.fill(s.Topic, 0, 1, 3)
	c.awaitCommitted(*s, 0, 3)
	assert.Equal(t, 1, c.sendBack(s.Broker.DeadLetters(options.DeadLetter), deadletter.Filter{}, deadletter.Options{}))
	c.eventually("the dead letter is redelivered", redriven.Load)
	assert.Len(t, c.records(s.Topic), 3)
	assert.Len(t, c.records(s.RetryTopic), 1)
}

func TestCreateTopics_ConcurrentStartsFollowTheSourceTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(2, "max.message.bytes=3000000", "cleanup.policy=compact"))
	c.createTopic(s.RedriveTopic, 1, "max.message.bytes=5000", "retention.ms=60000")
	r := settle.Registration{DeadLetter: s.DeadLetterName(), Logger: slog.New(slog.DiscardHandler)}
	var starts sync.WaitGroup
	for range 20 {
		starts.Go(func() { assert.NoError(t, s.createTopics(c.ctx(), r)) })
	}
	starts.Wait()
	for name, want := range map[string]topicInfo{
		s.RetryTopic:   {partitions: 21, retention: copyRetention.Milliseconds(), minInSync: 1, maxBytes: 3000000 + copyHeadroom},
		r.DeadLetter:   {partitions: 1, retention: -1, minInSync: 1, maxBytes: 3000000 + copyHeadroom},
		s.RedriveTopic: {partitions: 1, retention: 60000, minInSync: 1, maxBytes: 5000},
	} {
		var got topicInfo
		c.eventually("the topic exists", func() bool { return got.readSettings(c.ctx(), c.admin, name) == nil })
		metadata, err := s.Broker.describeTopic(c.ctx(), "", "", name)
		require.NoError(t, err)
		got.partitions = len(metadata.Partitions)
		assert.Equal(t, want, got, name)
	}
}

func TestCreateTopics_NeedsCreateOnlyForMissingTopics(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	user, login := c.user()
	s := c.jobs(c.broker(login), c.topic(1))
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.RedriveTopic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationCreate)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.RetryTopic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	_, err := c.open(*s, "")
	var invalid *settle.ConfigError
	require.ErrorAs(t, err, &invalid)
	assert.Contains(t, invalid.Fix, "--create --topic "+s.RetryTopic)
	assert.Contains(t, invalid.Fix, "grant the Create permission")

	c.createTopic(s.RetryTopic, 1)
	c.serve(*s, settle.Options{}, acknowledge).awaitPartitions(3)
}
