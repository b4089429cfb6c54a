package kafka

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// serveWithPendingCheckpoint runs a service until it has committed 20 records that no checkpoint covers.
// Its checkpoints go to the redrive topic, so the next one is a minute away.
func (c *cluster) serveWithPendingCheckpoint() (*Subscription, *service) {
	s := c.leastJobs()
	v := c.serve(*s, settle.Options{}, acknowledge)
	c.eventually("the first checkpoint is written", func() bool { return len(c.records(s.RedriveTopic)) > 0 })
	c.fill(s.Topic, 0, 0, 20)
	c.awaitCommitted(*s, 0, 20)
	c.awaitCommits(v.source.session())
	return s, v
}

func TestCheckpoints_AreWrittenBeforeAPartitionIsGivenUp(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s, v := c.serveWithPendingCheckpoint()
	v.source.session().revoke(c.ctx(), nil, map[string][]int32{s.Topic: {0}})
	assert.Contains(t, valuesOf(c.records(s.RedriveTopic)), `{"offset":20,"metadata":""}`)
	v.stop()
	c.expire(s)
	assert.Empty(t, c.drain(s, settle.Options{}, 0))
}

// Another member has taken the partition and has finished five more records.
func TestCheckpoints_OfALostPartitionCopyTheCurrentCommit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.leastJobs()
	opened, err := c.open(*s, "")
	require.NoError(t, err)
	session := opened.(*consumer)
	c.eventually("the first checkpoint is written", func() bool { return len(c.records(s.RedriveTopic)) > 0 })
	c.fill(s.Topic, 0, 0, 6)
	buf := make([]*settle.Delivery, 1)
	_, err = session.Receive(c.ctx(), buf)
	require.NoError(t, err)
	batch := []settle.Settlement{{Delivery: buf[0], Verdict: settle.Verdict{Action: settle.ActionAck}}}
	session.Settle(c.ctx(), batch)
	require.NoError(t, batch[0].Err)
	c.awaitCommits(session)

	session.evict(c.ctx(), nil, nil)
	session.client.LeaveGroup()
	c.commitAs(*s, 0, 6, consumedMark)
	require.NoError(t, session.Close(c.ctx()))
	c.expire(s)
	assert.Empty(t, c.drain(s, settle.Options{}, 0))
}

// asOperator returns the subscription that the command builds, which knows only a topic and the group.
func (c *cluster) asOperator(topic, group string, edits ...func(*Config)) *Subscription {
	return &Subscription{Broker: c.broker(edits...), Topics: []string{topic}, Group: group}
}

func TestCheckpoints_FollowAReplayAndARepair(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, setUp := range map[string]func(*cluster) *Subscription{
		"own topic":     func(c *cluster) *Subscription { return c.smallJobs(1) },
		"redrive topic": (*cluster).leastJobs,
		"own topic is forbidden": func(c *cluster) *Subscription {
			s := c.leastJobs()
			c.createTopic(s.derivedTopic("checkpoints"), 1, "cleanup.policy=compact")
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			c := newCluster(t)
			s := setUp(c)
			from := time.Now().Add(-time.Hour)
			c.fillAround(s.Topic, 0, from)
			v := c.serve(*s, settle.Options{}, acknowledge)
			v.awaitSettled(4)
			v.stopGroup()

			operator := c.asOperator(s.Topic, s.Group)
			_, err := operator.Replay(c.ctx(), Replay{From: from})
			require.NoError(t, err)
			c.repair(*operator, Repair{Action: RepairSkip, Topic: s.Topic, Offset: 3})
			if name == "own topic" {
				assert.Empty(t, c.records(s.RedriveTopic))
			}
			c.expire(s)
			assert.Equal(t, []string{"0/2"}, c.drain(s, settle.Options{}, 0))
		})
	}
}

func TestCheckpoints_FollowARepairInTheRetryTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.smallJobs(1)
	c.fill(s.Topic, 0, 0, 1)
	v := c.serve(*s, settle.Options{}, retryInAnHour)
	c.awaitCommitted(*s, 0, 1)
	v.awaitState("the copy waits", func(c *consumer) bool {
		p := c.byID[partitionID{s.RetryTopic, 0}]
		return p != nil && p.mark == 1
	})
	v.stopGroup()
	c.repair(*c.asOperator(s.RetryTopic, s.Group), Repair{Action: RepairRun, Topic: s.RetryTopic})
	c.expire(s)
	assert.Equal(t, []string{"0/0"}, c.drain(s, settle.Options{}, 0))
}

func TestReplay_OfAnExpiredGroupKeepsTheWaitingRecordsOfItsCheckpoints(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	s.RetryTopic = ""
	from := time.Now().Add(-time.Hour)
	c.fillAround(s.Topic, 0, from)
	v := c.serve(*s, settle.Options{}, delaying("0/0"))
	v.awaitSettled(4)
	v.stopGroup()
	c.expire(s)
	results, err := c.asOperator(s.Topic, s.Group).Replay(c.ctx(), Replay{From: from})
	require.NoError(t, err)
	assert.Equal(t, []ReplayResult{{Topic: s.Topic, Before: -1, After: 0, Repeated: 2}}, results)
}

func TestReplay_ChangesNothingWithoutPermissionForTheCheckpoints(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.smallJobs(1)
	c.fill(s.Topic, 0, 0, 3)
	v := c.serve(*s, settle.Options{}, acknowledge)
	v.awaitSettled(3)
	v.stopGroup()
	user, login := c.user()
	own := s.derivedTopic("checkpoints")
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	revoke := c.allow(user, kmsg.ACLResourceTypeTopic, own, kmsg.ACLOperationRead)
	var log debugLog
	operator := c.asOperator(s.Topic, s.Group, login, func(config *Config) { config.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	r := Replay{From: time.Now().Add(-time.Hour)}
	_, err := operator.Replay(c.ctx(), r)
	require.ErrorContains(t, err, "--topic "+own+" --operation READ --operation WRITE")
	assert.EqualValues(t, 3, c.committed(*s, 0).At)

	revoke() // the group now looks like one without checkpoints
	_, err = operator.Replay(c.ctx(), r)
	require.NoError(t, err)
	assert.Contains(t, log.String(), "cannot check whether the group has checkpoints")
}
