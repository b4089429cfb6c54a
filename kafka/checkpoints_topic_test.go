package kafka

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// smallJobs is jobs on a new topic, with a retry topic of one partition.
func (c *cluster) smallJobs(partitions int) *Subscription {
	s := c.jobs(c.broker(), c.topic(partitions))
	c.createTopic(s.RetryTopic, 1)
	return s
}

// setPolicy changes the cleanup.policy of a topic, and waits until the broker reports it.
func (c *cluster) setPolicy(topic, policy string) {
	_, err := c.admin.AlterTopicConfigs(c.ctx(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: &policy}}, topic)
	require.NoError(c.t, err)
	c.eventually("the policy applies", func() bool {
		var t topicInfo
		return t.readSettings(c.ctx(), c.admin, topic) == nil && t.compacted == (policy == "compact")
	})
}

func TestCheckpoints_AvoidATopicThatExpiresRecords(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{
		"default":            nil,
		"compact and delete": {"cleanup.policy=compact,delete"},
		"size limit":         {"retention.ms=-1", "retention.bytes=1000000"},
	} {
		t.Run(name, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			c := newCluster(t)
			s := c.smallJobs(1)
			own := s.derivedTopic("checkpoints")
			c.createTopic(own, 1, settings...)
			c.fill(s.Topic, 0, 0, 3)
			c.drain(s, settle.Options{}, 0)
			require.Empty(t, c.records(own))
			c.expire(s)
			assert.Equal(t, c.fill(s.Topic, 0, 3, 4), c.drain(s, settle.Options{}, 0))
		})
	}
}

func TestCheckpoints_NewestOfBothTopicsApplies(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.smallJobs(1)
	own := s.derivedTopic("checkpoints")
	c.createTopic(own, 1, "cleanup.policy=compact", "retention.ms=86400000")
	for i, policy := range []string{"delete", "compact", "delete"} {
		require.Equal(t, c.fill(s.Topic, 0, i, i+1), c.drain(s, settle.Options{}, 0))
		c.expire(s)
		c.setPolicy(own, policy)
	}
}

func TestCheckpoints_WithoutATopicFailTheStart(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	s.RetryTopic = ""
	s.RedriveTopic = ""
	s.CreateTopics = false
	own := s.derivedTopic("checkpoints")
	fix := func(c *cluster) string {
		s := *s
		s.Broker = c.broker()
		_, err := c.open(s, "")
		var config *settle.ConfigError
		require.ErrorAs(c.t, err, &config)
		assert.False(c.t, config.Transient)
		return config.Fix
	}
	missing := fix(c)
	assert.Contains(t, missing, "kafka-topics.sh --create --topic "+own)
	assert.Contains(t, missing, "--config cleanup.policy=compact")

	c.createTopic(own, 1)
	assert.Contains(t, fix(c), "kafka-configs.sh --alter --topic "+own+" --add-config cleanup.policy=compact")
	var after topicInfo
	require.NoError(t, after.readSettings(c.ctx(), c.admin, own))
	assert.False(t, after.compacted)
}

func TestDeadLetters_RejectMarkersThatExpire(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1, "retention.ms=-1")
	c.createTopic(dead+removedSuffix, 1)
	c.bury(dead, origin, 1, 1)
	q := c.broker().DeadLetters(dead)
	_, err := deadletter.Redrive(c.ctx(), q, deadletter.Filter{}, deadletter.Options{})
	require.ErrorContains(t, err, "--alter --topic "+dead+".removed --add-config cleanup.policy=compact")
	assert.Empty(t, c.records(origin))

	c.setPolicy(dead+removedSuffix, "compact")
	assert.Equal(t, 1, c.sendBack(q, deadletter.Filter{}, deadletter.Options{}))
}
