package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestBacklogSplit_SeparatesDelayedRecordsFromDueOnes(t *testing.T) {
	now := time.UnixMilli(5000)
	p := &storedPartition{partitionID: partitionID{"t", 0}, end: 20, ledger: ledger{mark: 10, unfinished: []progress{
		{offset: 1, failures: 2, due: 9000}, {offset: 2, snoozes: 1, due: 9000}, {offset: 3, failures: 1, due: 4000}, {offset: 4},
	}}}
	for _, c := range []struct {
		s              Subscription
		ready, delayed int
		next           map[int32]int64
	}{
		{Subscription{}, 12, 2, map[int32]int64{0: 4}},
		{Subscription{OrderByKey: true}, 11, 3, map[int32]int64{0: 10}},
		{Subscription{OrderByPartition: true}, 0, 14, nil},
	} {
		split := backlogSplit{oldest: now, next: make(map[string]map[int32]int64)}
		split.add(&c.s, p, now)
		assert.Equal(t, []int{c.ready, c.delayed, 1}, []int{split.ready, split.delayed, split.retrying})
		assert.Equal(t, c.next, split.next["t"])
		assert.Equal(t, time.UnixMilli(4000), split.oldest)
	}
}

func TestDetailedDepth_NeedsOnlyDescribeExceptForTheAge(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	user, login := c.user()
	s.Broker = c.broker(login)
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationDescribe)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationDescribe)
	c.fill(s.Topic, 0, 0, 3)
	depth, details, err := backend.ReadDepth(c.ctx(), &s, "")
	require.NoError(t, err)
	assert.Equal(t, settle.Depth{Ready: new(3), Delayed: new(0), InWork: new(0)}, depth)
	assert.Equal(t, new(0), details.Consumers)
	groups, err := s.Broker.GroupTopics(c.ctx())
	require.NoError(t, err)
	assert.Empty(t, groups, "reading creates no group")

	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	c.eventually("the age is reported", func() bool {
		depth, _, err := backend.ReadDepth(c.ctx(), &s, "")
		return err == nil && depth.Age != nil && *depth.Age > 0
	})
}
