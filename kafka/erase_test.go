package kafka

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// deleteLetters deletes the dead letters with the given IDs, or all of them.
func (c *cluster) deleteLetters(q deadletter.Queue, ids ...string) deadletter.Result {
	c.t.Helper()
	r, err := deadletter.Delete(c.ctx(), q, deadletter.Filter{IDs: ids}, deadletter.Options{})
	require.NoError(c.t, err)
	return r
}

func TestDelete_TruncatesUpToTheOldestRemainingDeadLetter(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	dead := c.topic(1)
	all := c.bury(dead, c.topic(1), 1, 6)
	q := c.broker().DeadLetters(dead)
	c.sendBack(q, deadletter.Filter{IDs: []string{"0:0"}}, deadletter.Options{})
	_, err := deadletter.Delete(c.ctx(), q, deadletter.Filter{}, deadletter.Options{DryRun: true})
	require.NoError(t, err)
	require.Equal(t, all, valuesOf(c.records(dead)), "neither a redrive nor a dry run truncates")

	r := c.deleteLetters(q, "0:1", "0:3", "0:4")
	assert.Equal(t, all[2:], valuesOf(c.records(dead)))
	assert.Equal(t, []int{3, 2}, []int{r.Done, r.Readable})
	assert.Contains(t, r.ReadableReason, "dead letter 0:2")

	assert.Equal(t, deadletter.Result{Done: 1}, c.deleteLetters(q, "0:2"))
	assert.Equal(t, all[5:], valuesOf(c.records(dead)))
	n, err := c.broker().countDeadLetters(c.ctx(), dead)
	require.NoError(t, err)
	assert.EqualValues(t, 1, n)
}

func TestDelete_TruncatesEachPartitionAcrossTransactionMarkers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	dead := c.topic(2)
	writer := c.client(kgo.TransactionalID(uniqueName()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for range 2 {
		require.NoError(t, writer.BeginTransaction())
		for partition := range int32(2) {
			letter := &kgo.Record{Topic: dead, Partition: partition, Headers: []kgo.RecordHeader{{Key: settle.HeaderDeadCause, Value: []byte("timeout")}}}
			require.NoError(t, writer.ProduceSync(c.ctx(), letter).FirstErr())
		}
		require.NoError(t, writer.EndTransaction(c.ctx(), kgo.TryCommit))
	}
	b := c.broker()
	c.eventually("the last markers are written", func() bool { n, _ := b.countDeadLetters(c.ctx(), dead); return n == 8 })
	assert.Equal(t, deadletter.Result{Done: 3}, c.deleteLetters(b.DeadLetters(dead), "0:0", "0:2", "1:0"))
	left := c.records(dead)
	require.Len(t, left, 1)
	assert.Equal(t, position{1, 2}, position{left[0].Partition, left[0].Offset})
}

func TestDelete_WithoutThePermissionHidesAndSaysSo(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	dead := c.topic(1)
	c.createTopic(dead+removedSuffix, 1, "cleanup.policy=compact")
	all := c.bury(dead, "orders", 1, 2)
	user, login := c.user()
	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, dead+removedSuffix, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	q := c.broker(login).DeadLetters(dead)
	r := c.deleteLetters(q)
	assert.Equal(t, []int{2, 2}, []int{r.Done, r.Readable})
	assert.Contains(t, r.ReadableReason, "Delete permission")
	assert.Equal(t, all, valuesOf(c.records(dead)))

	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationDelete)
	assert.Zero(t, c.deleteLetters(q))
	assert.Empty(t, c.records(dead), "a deletion that selects nothing erases what earlier ones left")
}

func TestDelete_NeverTruncatesALiveTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1)
	all := c.fill(topic, 0, 0, 2)
	r, err := deadletter.Delete(c.ctx(), c.broker().DeadLetters(topic), deadletter.Filter{AllowLive: true}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, []int{2, 2}, []int{r.Done, r.Readable})
	assert.Contains(t, r.ReadableReason, "live")
	assert.Equal(t, all, valuesOf(c.records(topic)))

	c.deleteLetters(c.broker().DeadLetters(topic))
	assert.Equal(t, all, valuesOf(c.records(topic)), "nor does a later deletion without AllowLive")
}
