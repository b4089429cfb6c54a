package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// fillOldCopies publishes retry copies that were written 40 minutes ago, and are due in a day.
func (c *cluster) fillOldCopies(s Subscription, n int) (due int64) {
	due = time.Now().Add(24 * time.Hour).UnixMilli()
	var records []*kgo.Record
	for _, body := range bodies(0, 0, n) {
		r := &kgo.Record{Topic: s.RetryTopic, Value: []byte(body), Timestamp: time.Now().Add(-40 * time.Minute)}
		addText(r, HeaderID, "id-"+body)
		addText(r, HeaderFor, targetOf(s.Group, s.Topic))
		addNumber(r, HeaderAttempts, 2)
		addNumber(r, settle.HeaderSnoozes, 3)
		addNumber(r, HeaderDue, due)
		records = append(records, r)
	}
	c.produce(records...)
	return due
}

func TestRetention_RenewsOldCopiesAlsoBehindAFullLedger(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const n = 1000
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1, "retention.ms=3600000")
	due := c.fillOldCopies(s, n)
	v := c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(Subscription{Topic: s.RetryTopic, Group: s.Group}, 0, n)
	v.stop()

	assert.Empty(t, v.handled())
	renewed := c.records(s.RetryTopic)[n:]
	require.Equal(t, bodies(0, 0, n), valuesOf(renewed))
	state, _ := (&topicInfo{group: s.Group, holdsCopies: true}).progressOf(renewed[0])
	assert.Equal(t, progress{offset: n, failures: 2, snoozes: 3, due: due}, state)
	assert.Equal(t, "id-0/0", deliveryOf(renewed[0]).ID)
}

func TestRetention_SnoozeOutlastsTheRetryTopicAndARestart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1, "retention.ms=2000", "segment.ms=200")
	c.fill(s.Topic, 0, 0, 1)
	v := c.serve(s, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Snooze(time.Hour) })
	c.eventually("retention has deleted the first copy", func() bool {
		starts, err := c.admin.ListStartOffsets(c.ctx(), s.RetryTopic)
		return err == nil && starts[s.RetryTopic][0].Offset > 0
	})
	c.setRetention(s.RetryTopic, "-1") // or a slow restart would lose the latest copy
	v.stop()
	assert.Len(t, v.handled(), 1)
	require.Equal(t, 1, c.unfinished(s))

	v = c.serve(s, settle.Options{}, acknowledge)
	v.awaitState("the next consumer has the record", func(c *consumer) bool {
		p := c.byID[partitionID{s.RetryTopic, 0}]
		return p != nil && p.counts[entryWaiting] == 1 && p.first.snoozes == 1 && p.first.failures == 0
	})
}

func TestRetention_RenewsARecordThatWasDeletedEarly(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	c.fillOldCopies(s, 1)
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitState("the record waits", func(c *consumer) bool {
		p := c.byID[partitionID{s.RetryTopic, 0}]
		return p != nil && p.counts[entryWaiting] == 1
	})
	c.deleteBefore(s.RetryTopic, 1)
	signal(v.source.session().assigned) // instead of waiting for the watcher's interval
	c.awaitCommitted(Subscription{Topic: s.RetryTopic, Group: s.Group}, 0, 1)
	assert.Equal(t, []string{"0/0"}, valuesOf(c.records(s.RetryTopic)))
}

func TestRetention_DeadLettersDeletedRecordsAtAStop(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByKey = true
	dead := c.topic(1)
	for _, body := range []string{"waiting", "blocked"} {
		c.produce(&kgo.Record{Topic: s.Topic, Key: []byte("a"), Value: []byte(body)})
	}
	v := c.serve(s, settle.Options{DeadLetter: dead}, retryInAnHour)
	v.awaitSettled(1)
	c.deleteBefore(s.Topic, 2)
	signal(v.source.session().assigned)
	v.awaitNotice(settle.NoticeWeakened, "deleted unfinished records")
	v.stop()
	assert.Equal(t, []string{"waiting", "blocked"}, valuesOf(c.records(dead)))
	assert.EqualValues(t, 2, c.committed(s, 0).At)
}

func TestDelay_OfAnyLengthIsStored(t *testing.T) {
	t.Parallel()
	const centuries = time.Duration(1<<63 - 1)
	c := newCluster(t)
	plain := c.subscription(1)
	copying := c.subscription(1)
	copying.RetryTopic = c.topic(1)
	for _, s := range []Subscription{plain, copying} {
		c.fill(s.Topic, 0, 0, 1)
		v := c.serve(s, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.RetryAfter(centuries, errHandler)
		})
		var waiting []settle.WaitingRecord
		c.eventually("the record waits", func() bool {
			partitions, err := s.Partitions(c.ctx())
			require.NoError(t, err)
			waiting = partitions[len(partitions)-1].Waiting
			return len(waiting) == 1 && !waiting[0].Due.IsZero()
		})
		assert.True(t, waiting[0].Due.After(time.Now().AddDate(290, 0, 0)), waiting[0].Due)
		assert.Len(t, v.handled(), 1)
	}
}

func (c *cluster) setRetention(topic, milliseconds string) {
	_, err := c.admin.AlterTopicConfigs(c.ctx(), []kadm.AlterConfig{{Name: "retention.ms", Value: &milliseconds}}, topic)
	require.NoError(c.t, err)
}
