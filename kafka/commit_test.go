package kafka

import (
	"context"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// commitMeter counts the commit requests that clients send.
type commitMeter struct{ requests, bytes atomic.Int64 }

func (m *commitMeter) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, size int, _, _ time.Duration, _ error) {
	if key == kmsg.OffsetCommit.Int16() {
		m.requests.Add(1)
		m.bytes.Add(int64(size))
	}
}

func (c *cluster) meterCommits(s *Subscription) *commitMeter {
	m := new(commitMeter)
	s.Broker = c.broker(func(config *Config) { config.ClientOptions = []kgo.Opt{kgo.WithHooks(m)} })
	return m
}

// withRareCommits sets an interval that is longer than any test.
func withRareCommits(s Subscription) Subscription {
	s.SessionTimeout = 30 * time.Minute
	s.CommitInterval = 5 * time.Minute
	return s
}

func TestCommit_VolumeIsBoundedInAnOutage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, backoff := range map[string]settle.Backoff{"jobs": settle.JobOptions(1, "").Backoff, "no minimum delay": {Base: 2 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(12)
			meter := c.meterCommits(&s)
			for partition := range int32(12) {
				c.fill(s.Topic, partition, 0, 800)
			}
			options := settle.JobOptions(16, c.topic(1))
			options.Backoff = backoff
			var calls atomic.Int64
			rt := &settle.Runtime{Logger: discard}
			rt.Handle(&s, func(context.Context, *settle.Delivery) settle.Outcome {
				calls.Add(1)
				return settle.Retry(errHandler)
			}, options)
			start := time.Now()
			c.runUntilCleanup(rt.Run)
			c.eventually("the records have failed three times", func() bool { return calls.Load() >= 3*9600 })
			rate := float64(meter.bytes.Load()) / 1024 / time.Since(start).Seconds()
			t.Logf("%.0f KiB/s in %d commits over %v", rate, meter.requests.Load(), time.Since(start))
			assert.Less(t, rate, 200.0)
		})
	}
}

func TestCommit_IsEarlyOnlyForARetryThatIsDue(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := withRareCommits(c.subscription(1))
	s.RetryTopic = c.topic(1)
	s.LongDelay = 2 * time.Hour
	meter := c.meterCommits(&s)
	outcomes := []settle.Outcome{
		settle.RetryAfter(time.Hour, errHandler), settle.Snooze(time.Hour), settle.RetryAfter(s.LongDelay, errHandler),
		settle.DeadLetter(errHandler), settle.Ack(), settle.RetryAfter(50*time.Millisecond, errHandler),
	}
	v := c.serve(s, settle.Options{DeadLetter: c.topic(1)}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt > 1 {
			return settle.Ack()
		}
		return outcomes[recordOf(d).Offset]
	})
	v.awaitPartitions(2)
	c.awaitCommits(v.source.session())
	before := meter.requests.Load()
	for i := range outcomes {
		assert.Equal(t, before, meter.requests.Load())
		c.fill(s.Topic, 0, i, i+1)
		v.awaitSettled(i + 1)
	}
	v.awaitSettled(len(outcomes) + 1)
	assert.Equal(t, before+1, meter.requests.Load())
}

// The coordinator stores the group ID with each ledger. An ID longer than Check allows makes 56
// partitions exceed the broker's message.max.bytes, which otherwise takes 260.
func TestCommit_SplitsALargeRequest(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const partitions = 56
	c := newCluster(t)
	s := withRareCommits(c.subscription(partitions))
	s.Group += strings.Repeat("g", 16_000)
	t.Cleanup(func() { _, _ = c.admin.DeleteGroup(c.ctx(), s.Group) })
	opened, err := s.open(c.ctx(), settle.Registration{Logger: discard, Notify: func(settle.Notice) {}})
	require.NoError(t, err)
	defer opened.Close(c.ctx())
	session := opened.(*consumer)
	c.eventually("the partitions are assigned", func() bool {
		return session.satisfies(func() bool { return len(session.partitions) == partitions })
	})
	c.awaitCommits(session)
	addWaiting := func(n int) {
		session.mu.Lock()
		defer session.unlock()
		for _, p := range session.partitions {
			for range n {
				p.link(progress{offset: p.mark, failures: 1, due: time.Now().Add(time.Hour).UnixMilli()})
				p.mark++
			}
			p.changes++
		}
	}
	addWaiting(670)
	require.NoError(t, session.commit(c.ctx()))

	addWaiting(1)
	session.satisfies(func() bool { session.commitLimit = math.MaxInt; return true }) // more than the broker accepts
	require.Error(t, session.commit(c.ctx()))
	require.NoError(t, session.commit(c.ctx()))
	commits, err := c.admin.FetchOffsets(c.ctx(), s.Group)
	require.NoError(t, err)
	require.Len(t, commits[s.Topic], partitions)
	commits.Each(func(commit kadm.OffsetResponse) {
		l, _ := decodeLedger(commit.At, commit.Metadata)
		assert.EqualValues(t, 671, l.mark)
	})
}
