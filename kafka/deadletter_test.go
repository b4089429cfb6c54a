package kafka

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// bury publishes n dead letters of the group "billing" on origin, spread over the partitions, and
// returns their bodies from oldest to newest.
func (c *cluster) bury(dead, origin string, partitions, n int) (bodies []string) {
	var records []*kgo.Record
	start := time.Now().Add(-time.Minute)
	for i := range n {
		bodies = append(bodies, fmt.Sprintf("m%03d", i))
		records = append(records, &kgo.Record{
			Topic: dead, Partition: int32(i * i % 7 % partitions), Value: []byte(bodies[i]), Timestamp: start.Add(time.Duration(i) * time.Millisecond),
			Headers: []kgo.RecordHeader{
				{Key: settle.HeaderDeadCause, Value: []byte("timeout")},
				{Key: HeaderTopic, Value: []byte(origin)},
				{Key: HeaderFor, Value: []byte(targetOf("billing", origin))},
			},
		})
	}
	c.produce(records...)
	return bodies
}

// listAll returns the bodies and IDs on all pages of a query.
func (c *cluster) listAll(q deadletter.Queue, query deadletter.Query) (bodies, ids []string) {
	c.t.Helper()
	for {
		page, next, err := deadletter.List(c.ctx(), q, query)
		require.NoError(c.t, err)
		for _, l := range page {
			bodies = append(bodies, string(l.Message.Body))
			ids = append(ids, l.ID)
		}
		query.After = next
		if next == "" {
			return bodies, ids
		}
	}
}

func TestDeadLetters_ListInTimeOrderAndHideRemoved(t *testing.T) {
	t.Parallel()
	for _, partitions := range []int{1, 3} {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			if partitions == 1 {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			dead := c.topic(partitions)
			b := c.broker()
			want := c.bury(dead, "orders", partitions, 250)
			q := b.DeadLetters(dead)
			got, ids := c.listAll(q, deadletter.Query{Limit: 90})
			require.Equal(t, want, got)

			r, err := deadletter.Delete(c.ctx(), q, deadletter.Filter{IDs: []string{ids[3], ids[89], "9:9", "none"}}, deadletter.Options{})
			require.NoError(t, err)
			assert.Equal(t, 2, r.Done)
			got, _ = c.listAll(q, deadletter.Query{After: ids[89], Limit: 500})
			assert.Equal(t, want[90:], got, "a removed letter still marks a position")
			_, err = deadletter.Get(c.ctx(), q, ids[3])
			assert.ErrorIs(t, err, deadletter.ErrNotFound)
			_, _, err = deadletter.List(c.ctx(), q, deadletter.Query{After: "none"})
			assert.ErrorIs(t, err, deadletter.ErrNotFound)

			want = slices.Delete(slices.Delete(want, 89, 90), 3, 4)
			slices.Reverse(want)
			got, _ = c.listAll(c.broker().DeadLetters(dead), deadletter.Query{Limit: 90, Newest: true})
			assert.Equal(t, want, got, "in another process")
			n, err := b.countDeadLetters(c.ctx(), dead)
			require.NoError(t, err)
			assert.EqualValues(t, 248, n)
		})
	}
}

func TestDeadLetters_RedriveKeepsTheRecord(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	other := c.topic(1)
	dead := c.topic(1)
	header := func(key, value string) kgo.RecordHeader { return kgo.RecordHeader{Key: key, Value: []byte(value)} }
	own := []kgo.RecordHeader{header("hop", "a"), {Key: "null"}, header("hop", "b"), header(HeaderID, "id-1")}
	addressed := append(slices.Clone(own), header(HeaderTopic, origin), header(HeaderFor, targetOf("billing", origin)))
	for range 3 {
		c.produce(&kgo.Record{
			Topic: dead, Key: []byte("k"), Timestamp: time.Now().Add(-time.Hour),
			Headers: append(slices.Clone(addressed), header(settle.HeaderDeadCause, "timeout"), header(settle.HeaderDeadAttempt, "5")),
		})
	}
	q := c.broker().DeadLetters(dead)
	before := time.Now().Truncate(time.Millisecond)
	l, err := deadletter.Get(c.ctx(), q, "0:0")
	require.NoError(t, err)
	assert.Equal(t, settle.Message{ID: "id-1", Key: "k", Headers: settle.Headers{"hop": HeaderValues{"a", "b"}, "null": nil}}, l.Message)
	assert.Equal(t, []any{"timeout", 5, origin}, []any{l.Cause, l.Attempts, l.To})

	redrive := func(id, to string) deadletter.Result {
		r, err := deadletter.Redrive(c.ctx(), q, deadletter.Filter{IDs: []string{id}}, deadletter.Options{To: to})
		require.NoError(t, err)
		return r
	}
	assert.Equal(t, 1, redrive("0:0", uniqueName()).Refused)
	assert.Equal(t, 1, redrive("0:0", "").Done)
	assert.Equal(t, 1, redrive("0:1", other).Done)
	require.NoError(t, deadletter.RedriveEdited(c.ctx(), q, "0:2", deadletter.Edit{Body: []byte("fixed")}))

	back := c.records(origin)
	require.Equal(t, []string{"", "fixed"}, valuesOf(back))
	assert.Nil(t, back[0].Value, "a tombstone stays one")
	assert.Equal(t, addressed, back[0].Headers)
	assert.False(t, back[0].Timestamp.Before(before), "retention would delete a copy with the old timestamp")
	assert.Equal(t, own, c.records(other)[0].Headers)
	left, _ := c.listAll(q, deadletter.Query{})
	assert.Empty(t, left)
}

func TestDeadLetters_ConcurrentRedrivesSendOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(2)
	want := c.bury(dead, origin, 2, 230)
	q := c.broker().DeadLetters(dead)
	var walks sync.WaitGroup
	var done atomic.Int64
	for range 3 {
		walks.Go(func() {
			r, err := deadletter.Redrive(t.Context(), q, deadletter.Filter{}, deadletter.Options{})
			assert.NoError(t, err)
			done.Add(int64(r.Done))
		})
	}
	walks.Wait()
	assert.EqualValues(t, len(want), done.Load())
	assert.ElementsMatch(t, want, valuesOf(c.records(origin)))
}

func TestDeadLetters_CancelledRedriveResumesWithoutDuplicates(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	want := c.bury(dead, origin, 1, 150)
	q := c.broker().DeadLetters(dead)
	ctx, cancel := context.WithCancel(c.ctx())
	defer cancel()
	r, err := deadletter.Redrive(ctx, q, deadletter.Filter{}, deadletter.Options{Progress: func(deadletter.Result) { cancel() }})
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, walkBatch, r.Done)
	_, err = deadletter.Redrive(c.ctx(), q, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, want, valuesOf(c.records(origin)))
}

func TestDeadLetters_SendNothingWithoutPermissionToRecordIt(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	c.bury(dead, origin, 1, 1)
	user, login := c.user()
	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, origin, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	b := c.broker(login)
	redrive := func() error {
		_, err := deadletter.Redrive(c.ctx(), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
		return err
	}
	assert.ErrorContains(t, redrive(), "--topic "+dead+".removed --operation READ")
	c.allow(user, kmsg.ACLResourceTypeTopic, dead+".removed", kmsg.ACLOperationRead)
	assert.ErrorContains(t, redrive(), "--config cleanup.policy=compact --topic "+dead+".removed")
	c.createTopic(dead+".removed", 2, "cleanup.policy=compact")
	assert.ErrorContains(t, redrive(), "--operation WRITE")
	assert.Empty(t, c.records(origin))
	c.allow(user, kmsg.ACLResourceTypeTopic, dead+".removed", kmsg.ACLOperationWrite)
	require.NoError(t, redrive())

	_, _, err := deadletter.List(c.ctx(), c.broker().DeadLetters(origin), deadletter.Query{})
	assert.ErrorAs(t, err, new(*deadletter.LiveQueueError), "a redriven record is live")
	live, _ := c.listAll(b.DeadLetters(origin), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}})
	assert.Equal(t, []string{"m000"}, live)
}

func TestDeadLetters_MarkersFollowRetentionAndRecreation(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	dead := c.topic(1)
	b := c.broker()
	q := b.DeadLetters(dead)
	remove := func(id string) {
		r, err := deadletter.Delete(c.ctx(), q, deadletter.Filter{IDs: []string{id}}, deadletter.Options{})
		require.NoError(t, err)
		require.Equal(t, 1, r.Done)
	}
	count := func() int64 {
		n, _ := b.countDeadLetters(c.ctx(), dead)
		return n
	}
	c.bury(dead, "orders", 1, 5)
	remove("0:0")
	var erase kadm.Offsets
	erase.AddOffset(dead, 0, 2, -1)
	_, err := c.admin.DeleteRecords(c.ctx(), erase)
	require.NoError(t, err)
	assert.EqualValues(t, 3, count())
	remove("0:3")
	markers := slices.DeleteFunc(c.records(dead+".removed"), func(r *kgo.Record) bool { return strings.HasPrefix(string(r.Key), claimPrefix) })
	assert.Equal(t, []string{"removed", "removed", ""}, valuesOf(markers), "the obsolete marker is deleted")

	_, err = c.admin.DeleteTopic(c.ctx(), dead)
	require.NoError(t, err)
	c.eventually("the topic is gone", func() bool { return (&Publisher{Broker: b, Topic: dead}).Check(c.ctx()) != nil })
	c.createTopic(dead, 1)
	c.raw.PurgeTopicsFromClient(dead)
	want := c.bury(dead, "orders", 1, 5)
	got, _ := c.listAll(q, deadletter.Query{})
	assert.Equal(t, want, got)
}

func TestDeadLetters_SkipAbortedRecordsAndTransactionMarkers(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1)
	writer := c.client(kgo.TransactionalID(uniqueName()))
	for i, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit, kgo.TryAbort} {
		require.NoError(t, writer.BeginTransaction())
		require.NoError(t, writer.ProduceSync(c.ctx(), &kgo.Record{Topic: topic, Value: fmt.Append(nil, i)}).FirstErr())
		require.NoError(t, writer.EndTransaction(c.ctx(), end))
	}
	b := c.broker()
	c.eventually("the last marker is written", func() bool { n, _ := b.countDeadLetters(c.ctx(), topic); return n == 8 })
	for newest, want := range map[bool][]string{false: {"0", "2"}, true: {"2", "0"}} {
		got, _ := c.listAll(b.DeadLetters(topic), deadletter.Query{Newest: newest, Filter: deadletter.Filter{AllowLive: true}})
		assert.Equal(t, want, got)
	}
}

func TestDeadLetters_RetryTopicTakesOnlyTheSubscriptionsOwnTopics(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	dead := c.topic(1)
	refunds := c.topic(1)
	orders := &Subscription{Broker: c.broker(), Topic: "orders", Group: "billing", RetryTopic: c.topic(1)}
	c.bury(dead, refunds, 1, 1) // by another subscription of the same group
	_, err := deadletter.Redrive(c.ctx(), orders.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Empty(t, c.records(orders.RetryTopic))
	assert.Len(t, c.records(refunds), 1)
}
