package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// fillAround publishes four records to a partition: two before a time, and two from that time on.
func (c *cluster) fillAround(topic string, partition int32, at time.Time) {
	for i, body := range bodies(partition, 0, 4) {
		c.produce(&kgo.Record{Topic: topic, Partition: partition, Value: []byte(body), Timestamp: at.Add(time.Duration(i-2) * time.Minute)})
	}
}

func TestReplay_KeepsEarlierUnfinishedRecordsByDefault(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	from := time.Now().Add(-time.Hour)
	c.fillAround(s.Topic, 0, from)
	v := c.serve(s, settle.Options{}, delaying("0/0", "0/3"))
	v.awaitSettled(4)
	_, err := s.Replay(c.ctx(), Replay{From: from})
	require.ErrorIs(t, err, ErrGroupActive)
	v.stopGroup()
	c.commitAs(s, 1, 0, "")
	c.fillAround(s.Topic, 1, from)

	results, err := s.Replay(c.ctx(), Replay{From: from, SkipEarlier: true, DryRun: true})
	require.NoError(t, err)
	assert.Equal(t, []ReplayResult{
		{Topic: s.Topic, After: 2, Repeated: 1, Skipped: 1},
		{Topic: s.Topic, Partition: 1, After: 2, Skipped: 2},
	}, results)
	results, err = s.Replay(c.ctx(), Replay{From: from})
	require.NoError(t, err)
	assert.Equal(t, []ReplayResult{{Topic: s.Topic, Repeated: 1}, {Topic: s.Topic, Partition: 1}}, results)
	assert.Equal(t, map[string]int{"0/2": 1, "0/3": 1, "1/0": 1, "1/1": 1, "1/2": 1, "1/3": 1}, c.drainTo(s, 1))
	assert.Equal(t, 1, c.unfinished(s))

	_, err = s.Replay(c.ctx(), Replay{From: time.Now(), SkipEarlier: true})
	require.NoError(t, err)
	assert.Zero(t, c.unfinished(s))
}

func TestReplay_StartsANewGroupAtATime(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	from := time.Now().Add(-time.Hour)
	c.fillAround(s.Topic, 0, from)
	for _, invalid := range []time.Time{{}, time.Now().Add(time.Hour)} {
		_, err := s.Replay(c.ctx(), Replay{From: invalid})
		assert.ErrorContains(t, err, "Replay.From")
	}
	results, err := s.Replay(c.ctx(), Replay{From: from})
	require.NoError(t, err)
	assert.Equal(t, []ReplayResult{{Topic: s.Topic, Before: -1, After: 2, Skipped: 2}, {Topic: s.Topic, Partition: 1, Before: -1}}, results)
	assert.Equal(t, map[string]int{"0/2": 1, "0/3": 1}, c.drainTo(s, 0))
}
