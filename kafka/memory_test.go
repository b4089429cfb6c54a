package kafka

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// fillLarge publishes 60 records of 100 KiB with one key to partition 0.
func (c *cluster) fillLarge(topic string) {
	var records []*kgo.Record
	for range 60 {
		records = append(records, &kgo.Record{Topic: topic, Key: []byte("account"), Value: []byte(incompressible(100 << 10))})
	}
	c.produce(records...)
}

// bodyBytes returns the size of the bodies that the ledgers keep in memory.
func (v *service) bodyBytes() (n int) {
	session := v.source.session()
	session.mu.Lock()
	defer session.unlock()
	for _, p := range session.partitions {
		for e := p.first; e != p.missing; e = e.next {
			n += len(e.record.Value)
		}
	}
	return n
}

func TestMaxWaitingBytes_PausesOnlyThePartitionThatUsesIt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, prepare := range map[string]func(*cluster, *Subscription){
		"delays":      func(*cluster, *Subscription) {},
		"blocked key": func(_ *cluster, s *Subscription) { s.OrderByKey = true },
		"inherited ledger": func(c *cluster, s *Subscription) {
			l := ledger{mark: 60}
			for offset := range l.mark {
				l.unfinished = append(l.unfinished, progress{offset: offset})
			}
			text, _ := l.encode(0, maxLedger)
			c.commitAs(*s, 0, 0, text)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(2)
			s.MaxWaitingBytes = 1 << 20
			s.MaxUncommitted = 8 // deliveries in flight can exceed the limit
			c.fillLarge(s.Topic)
			prepare(c, &s)
			var healed atomic.Bool
			v := c.serve(s, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if healed.Load() || recordOf(d).Partition == 1 {
					return settle.Ack()
				}
				return settle.Snooze(200 * time.Millisecond)
			})
			v.awaitNotice(settle.NoticeHoldsFull, "MaxWaitingBytes")
			for i := range 6 { // each takes a poll, which could also fetch the large records
				c.fill(s.Topic, 1, i, i+1)
				c.awaitCommitted(s, 1, int64(i+1))
			}
			assert.Less(t, v.bodyBytes(), 3<<20)
			healed.Store(true)
			c.awaitCommitted(s, 0, 60)
			v.awaitState("the memory is free", func(c *consumer) bool { return c.memory.used == 0 })
		})
	}
}

func TestMaxWaitingBytes_OverflowsIntoTheRetryTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.MaxWaitingBytes = 1 << 20
	s.RetryTopic = c.topic(1)
	s.LongDelay = 2 * time.Hour
	c.fillLarge(s.Topic)
	v := c.serve(s, settle.Options{}, retryInAnHour)
	v.awaitSettled(60)
	v.awaitNotice(settle.NoticeHoldsFull, s.RetryTopic)
	assert.Less(t, v.bodyBytes(), 2<<20)
	v.stop()
	assert.Equal(t, 60, c.unfinished(s))
}

func TestMaxWaitingBytes_DoesNotPauseAPartitionWithARetryTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(7) // half a share is less than the 6 MiB that will wait
	s.LongDelay = 2 * time.Hour
	c.fillLarge(s.Topic)
	v := c.serve(s, settle.Options{}, retryInAnHour)
	v.awaitSettled(60)
	v.stop()
	assert.Zero(t, len(c.records(s.RetryTopic)), "nothing moves while memory is plentiful")

	s.MaxWaitingBytes = 1 << 20 // less than the inherited ledger needs
	later := c.fill(s.Topic, 0, 0, 1)
	v = c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(1)
	assert.Equal(t, later, v.handled())
}
