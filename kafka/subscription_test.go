package kafka

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestSubscription_CheckNamesTheFix(t *testing.T) {
	b, err := New(Config{Brokers: []string{"localhost:9092"}}) // Check does not connect
	require.NoError(t, err)
	defer b.Close(t.Context())
	for fix, s := range map[string]Subscription{
		"remove RetryTopic or OrderByPartition": {OrderByPartition: true, RetryTopic: "retry"},
		"use zero for 64 MiB":                   {MaxWaitingBytes: -1},
		"use 1ms to 7.5s":                       {CommitInterval: 500},
		"use 1ms to 1s":                         {CommitInterval: 2 * time.Second, SessionTimeout: 6 * time.Second},
	} {
		s.Broker = b
		s.Topic = "orders"
		s.Group = "billing"
		assert.ErrorContains(t, s.Check(settle.Registration{}), fix)
	}
}

// Partition 0 starts with several unfinished records, as a deploy without the setting leaves them.
func TestOrderByPartition_HoldsAcrossRetriesAndRestarts(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.OrderByPartition = true
	const each = 40
	c.fill(s.Topic, 0, 0, each)
	for i := range each {
		c.produce(&kgo.Record{Topic: s.Topic, Partition: 1, Key: fmt.Append(nil, i)})
	}
	text, _ := ledger{mark: 3, unfinished: []progress{{offset: 0}, {offset: 1}, {offset: 2}}}.encode(0, maxLedger)
	c.commitAs(s, 0, 0, text)
	var next [2]atomic.Int64
	handler := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		r := recordOf(d)
		assert.Equal(t, next[r.Partition].Load(), r.Offset)
		switch {
		case r.Offset%3 == 0 && d.Attempt == 1:
			return settle.RetryAfter(40*time.Millisecond, errHandler)
		case r.Offset%7 == 0 && d.Snoozes == 0:
			return settle.Snooze(20 * time.Millisecond)
		case next[r.Partition].Add(1)%10 == 0:
			return settle.DeadLetter(errHandler)
		}
		return settle.Ack()
	}
	options := settle.Options{Workers: 8, DeadLetter: c.topic(1)}
	for c.unfinished(s) > 0 && !t.Failed() {
		v := c.serve(s, options, handler)
		c.eventually("some records are handled", func() bool { return len(v.deliveries()) >= 30 || c.unfinished(s) == 0 })
		v.stop()
	}
	assert.EqualValues(t, 2*each, next[0].Load()+next[1].Load())
}

func TestOrderByPartition_BlocksOnlyItsPartitionAndReportsIt(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.OrderByPartition = true
	c.fill(s.Topic, 0, 0, 5)
	others := c.fill(s.Topic, 1, 0, 5)
	v := c.serve(s, settle.Options{Workers: 4}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if recordOf(d).Partition == 0 {
			return retryInAnHour(ctx, d)
		}
		return settle.Ack()
	})
	v.awaitSettled(6)
	c.eventually("the blocked partition is reported", func() bool {
		v.source.session().checkLedgers(0)
		_, ok := v.notice(settle.NoticeHoldsFull, "OrderByPartition waits for the record")
		return ok
	})
	v.stop()
	assert.ElementsMatch(t, append(others, "0/0"), v.handled())
}

func TestOrderByPartition_RedriveTakesTheNextTurn(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByPartition = true
	s.RedriveTopic = c.topic(1)
	c.fill(s.Topic, 0, 0, 3)
	slow := newGate()
	defer slow.open()
	v := c.serve(s, settle.Options{Workers: 4}, slow.acknowledge)
	v.awaitCalls(1)
	c.fill(s.RedriveTopic, 0, 9, 10)
	v.awaitState("the redriven record waits", func(c *consumer) bool {
		p := c.byID[partitionID{s.RedriveTopic, 0}]
		return p != nil && p.counts[entryReady] == 1
	})
	slow.open()
	v.awaitSettled(4)
	assert.Equal(t, []string{"0/0", "0/9", "0/1", "0/2"}, v.handled())
}
