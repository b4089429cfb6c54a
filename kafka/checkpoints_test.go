package kafka

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// expire deletes a stopped group, as the broker does after offsets.retention.minutes.
func (c *cluster) expire(s *Subscription) {
	c.eventually("the group is deleted", func() bool {
		_, _ = c.admin.DeleteGroup(c.ctx(), s.Group)
		commits, err := c.admin.FetchOffsets(c.ctx(), s.Group)
		return err == nil && len(commits) == 0
	})
}

// drain consumes until only waiting records are left on every partition, and returns the handled bodies.
func (c *cluster) drain(s *Subscription, options settle.Options, waiting int) []string {
	v := c.serve(*s, options, acknowledge)
	c.eventually("only the waiting records are unfinished", func() bool {
		partitions, err := s.readPartitions(c.ctx())
		require.NoError(c.t, err)
		uncommitted := slices.ContainsFunc(partitions, func(p *storedPartition) bool { return p.commit.At < 0 })
		return !uncommitted && c.unfinished(*s) == waiting
	})
	v.stop()
	return v.handled()
}

func TestJobs_ResumesAfterItsOffsetsExpire(t *testing.T) {
	t.Parallel()
	for name, setUp := range map[string]func(*cluster) (*Subscription, settle.Options){
		"defaults": func(c *cluster) (*Subscription, settle.Options) {
			s := c.jobs(c.broker(), c.topic(1))
			s.LongDelay = time.Millisecond // so that the retry topic has finished copies
			return s, settle.Options{MaxCrashes: 3}
		},
		"ordered": func(c *cluster) (*Subscription, settle.Options) {
			s := c.jobs(c.broker(), c.topic(1))
			s.OrderByKey = true
			s.RetryTopic = ""
			s.Protocol = ConsumerProtocol
			return s, settle.Options{}
		},
		"FromNow": func(c *cluster) (*Subscription, settle.Options) {
			s := c.jobs(c.broker(), c.topic(1))
			s.FromNow = true
			return s, settle.Options{}
		},
		"least permissions": func(c *cluster) (*Subscription, settle.Options) { return c.leastJobs(), settle.Options{} },
	} {
		t.Run(name, func(t *testing.T) {
			if name != "defaults" {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			s, options := setUp(c)
			v := c.serve(*s, options, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				switch {
				case string(d.Body) == "0/1":
					return retryInAnHour(ctx, d)
				case string(d.Body) == "0/2" && d.Attempt == 1:
					return settle.RetryAfter(5*time.Millisecond, errHandler)
				}
				return settle.Ack()
			})
			c.awaitCommitted(*s, 0, 0)
			c.fill(s.Topic, 0, 0, 10)
			v.awaitSettled(11)
			v.stop()

			c.expire(s)
			later := c.fill(s.Topic, 0, 10, 12)
			require.NoError(t, s.Prepare(c.ctx(), options))
			assert.ElementsMatch(t, later, c.drain(s, options, 1))
		})
	}
}

func TestJobs_WritesCheckpointsWhileItRuns(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	c.serve(*s, settle.Options{}, acknowledge)
	c.awaitCommitted(*s, 0, 0)
	c.fill(s.Topic, 0, 0, 3)
	c.eventually("a checkpoint covers the records", func() bool {
		return slices.Contains(valuesOf(c.records(s.derivedTopic("checkpoints"))), `{"offset":3,"metadata":""}`)
	})
	assert.Empty(t, c.records(s.RedriveTopic))
}

func TestJobs_IgnoresCheckpointsOfARecreatedTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	require.NoError(t, s.Prepare(c.ctx(), settle.Options{}))
	assert.ElementsMatch(t, c.fill(s.Topic, 0, 0, 3), c.drain(s, settle.Options{}, 0), "a prepared group starts with the oldest record")
	c.expire(s)
	_, err := c.admin.DeleteTopic(c.ctx(), s.Topic)
	require.NoError(t, err)
	c.eventually("the topic is gone", func() bool { return !c.hasTopic(s.Topic) })
	c = newCluster(t) // its client does not know the old topic
	c.createTopic(s.Topic, 1)
	s.Broker = c.broker()
	assert.ElementsMatch(t, c.fill(s.Topic, 0, 0, 5), c.drain(s, settle.Options{}, 0))
}

func TestJobs_ReplayOverridesCheckpoints(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	all := c.fill(s.Topic, 0, 0, 3)
	c.drain(s, settle.Options{}, 0)
	c.expire(s)
	_, err := s.Replay(c.ctx(), Replay{From: time.Now().Add(-time.Hour)})
	require.NoError(t, err)
	assert.ElementsMatch(t, all, c.drain(s, settle.Options{}, 0))
}

func TestCheckpoint_KeepsItsFormat(t *testing.T) {
	p := newPartition(partitionID{"orders", 2}, &topicInfo{group: "billing", id: [16]byte{15: 0xab}}, ledger{}, false)
	r := p.checkpointRecord("orders.billing.redrive", p.partitionID, ledger{mark: 7, epoch: -1, unclean: true})
	assert.Equal(t, "billing@orders:"+strings.Repeat("0", 30)+"ab:2", string(r.Key))
	assert.Equal(t, `{"offset":7,"metadata":""}`, string(r.Value))
	assert.Equal(t, "@orders.billing.redrive", lastHeader(r, HeaderFor))
	assert.True(t, hasStarted(kadm.OffsetResponses{"a": {0: {Offset: kadm.Offset{Metadata: "settle-consumed"}}}}, "a"))
	assert.True(t, needsCheckpoint(0, "settle-prepared"))
}
