package kafka

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestRanges_DivideEveryPartitionCount(t *testing.T) {
	delays := []time.Duration{24 * time.Hour, 4 * time.Hour, time.Hour, 10 * time.Minute, 70 * time.Second, 30 * time.Second, -time.Second}
	for _, n := range []int{21, 22, 27, 70} {
		next := 0
		for _, delay := range delays {
			first, count := partitionsForDelay(delay, n)
			assert.Equal(t, next, first, "%v in %d partitions", delay, n)
			assert.GreaterOrEqual(t, count, minRangePartitions)
			next += count
		}
		assert.Equal(t, n, next)
	}
	for source, want := range map[int]int{1: 21, 6: 21, 7: 28, 50: 175} {
		assert.Equal(t, want, rangedPartitions(source))
	}
}

func TestRanges_InterleavedReachEveryBlockOfPartitions(t *testing.T) {
	for delay, want := range map[time.Duration][]int{24 * time.Hour: {0, 7, 14}, 70 * time.Second: {4, 11, 18}, 0: {6, 13, 20}} {
		chosen := make(map[int]bool)
		for range 200 {
			chosen[interleavedPartition(delay, 21)] = true
		}
		assert.Equal(t, want, slices.Sorted(maps.Keys(chosen)), delay)
	}
}

// shortAfterLong lets each record wait an hour, except for the body "short", whose retry sets ran.
func shortAfterLong(ran *atomic.Bool) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		switch {
		case string(d.Body) != "short":
			return retryInAnHour(ctx, d)
		case d.Attempt == 1:
			return settle.RetryAfter(time.Second, errHandler)
		}
		ran.Store(true)
		return settle.Ack()
	}
}

func TestRetryTopic_ShortRetryDoesNotWaitForLongOnes(t *testing.T) {
	t.Parallel()
	for _, existing := range []bool{false, true} {
		c := newCluster(t)
		s := c.jobs(c.broker(), c.topic(1))
		s.LongDelay = time.Second
		var ran atomic.Bool
		if existing {
			c.createTopic(s.RetryTopic, 1)
		}
		const waiting = 3000
		c.fill(s.Topic, 0, 0, waiting)
		v := c.serve(*s, settle.Options{Workers: 8}, shortAfterLong(&ran))
		c.awaitCommitted(*s, 0, waiting)
		if existing {
			v.awaitNotice(settle.NoticeHoldsFull, "kafka-topics.sh --alter --topic "+s.RetryTopic+" --partitions 21")
			v.stop()
			_, err := c.admin.UpdatePartitions(c.ctx(), 21, s.RetryTopic)
			require.NoError(t, err)
			c.eventually("the partitions exist", func() bool {
				ends, err := listed(c.admin.ListEndOffsets(c.ctx(), s.RetryTopic))
				return err == nil && len(ends[s.RetryTopic]) == 21
			})
			s.Broker = c.broker()
			c.serve(*s, settle.Options{Workers: 8}, shortAfterLong(&ran))
		}
		require.NoError(t, s.Publish(c.ctx(), settle.Message{Body: []byte("short")}))
		c.eventually("the short retry has run", ran.Load)
	}
}

func TestRetryTopic_RecordsThatKeepFailingLetOthersPass(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.jobs(c.broker(), c.topic(1))
	const records = 4000 // more than the ledgers of the source and of one range hold
	c.fill(s.Topic, 0, 0, records)
	var retried sync.Map
	var count atomic.Int32
	c.serve(*s, settle.Options{Workers: 8}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt > 1 {
			if _, known := retried.LoadOrStore(string(d.Body), true); !known {
				count.Add(1)
			}
		}
		return settle.RetryAfter(2*time.Second, errHandler)
	})
	c.eventually("every record was retried", func() bool { return count.Load() == records })
}
