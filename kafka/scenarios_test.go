package kafka

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// This file tests ten failures that users of other Kafka libraries have reported.

var errHandler = errors.New("the handler failed")

func retryInAnHour(context.Context, *settle.Delivery) settle.Outcome {
	return settle.RetryAfter(time.Hour, errHandler)
}

func bothProtocols(t *testing.T, test func(*testing.T, *cluster, Protocol)) {
	t.Parallel()
	for name, protocol := range map[string]Protocol{"classic": ClassicProtocol, "consumer": ConsumerProtocol} {
		t.Run(name, func(t *testing.T) {
			if protocol == ConsumerProtocol { // it mostly repeats the classic one
				services.Extended(t)
			}
			t.Parallel()
			test(t, newCluster(t), protocol)
		})
	}
}

func TestScenario_CommitDuringRevocationSkipsNothing(t *testing.T) {
	services.Extended(t)
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(4)
		s.Protocol = protocol
		s.MaxUncommitted = 20 // commits follow each other without a break
		var all []string
		publish := func() {
			for partition := range int32(4) {
				all = append(all, c.fill(s.Topic, partition, len(all), len(all)+25)...)
			}
		}
		failOnce := func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 && recordOf(d).Offset%5 == 0 {
				return settle.RetryAfter(50*time.Millisecond, errHandler)
			}
			return settle.Ack()
		}
		services := []*service{c.serve(s, settle.Options{Workers: 4}, failOnce)}
		whileBusy := func(change func()) {
			changed := make(chan struct{})
			go func() {
				defer close(changed)
				change()
			}()
			c.eventually("the group has changed", func() bool {
				publish()
				select {
				case <-changed:
					return true
				default:
					return false
				}
			})
		}
		for i := range 3 {
			whileBusy(func() {
				services = append(services, c.serve(s, settle.Options{Workers: 4}, failOnce))
				services[i+1].awaitPartitions(2)
				services[i].stop()
			})
		}
		c.eventually("everything is handled", func() bool { return c.unfinished(s) == 0 })
		attempts := make(map[string][]int)
		for _, v := range services {
			for _, d := range v.deliveries() {
				attempts[string(d.Body)] = append(attempts[string(d.Body)], d.Attempt)
			}
		}
		for i, body := range all {
			want := []int{1}
			if i%5 == 0 {
				want = []int{1, 2}
			}
			require.ElementsMatch(t, want, attempts[body], body)
		}
	})
}

func TestScenario_ReturningPartitionHasNoStaleEntries(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	all := append(c.fill(s.Topic, 0, 0, 10), c.fill(s.Topic, 1, 0, 10)...)
	s.RebalanceTimeout = 6 * time.Second
	// The first handler ignores its context, so its delivery and the prefetched ones outlive the assignment.
	stuck := newGate()
	defer stuck.open()
	first := c.serve(s, settle.Options{Workers: 2, Lane: func(d *settle.Delivery) string { return string(d.Body[:1]) }},
		func(_ context.Context, d *settle.Delivery) settle.Outcome {
			return stuck.acknowledge(context.Background(), d)
		})
	first.awaitCalls(2)
	second := c.serve(s, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Snooze(time.Second) })
	lost := first.awaitNotice(settle.NoticeLeaseLost, "RebalanceTimeout")
	second.awaitSettled(10)
	second.stop()
	first.awaitPartitions(2)
	stuck.open()

	c.awaitCommitted(s, 0, 10)
	c.awaitCommitted(s, 1, 10)
	first.stop()
	assert.ElementsMatch(t, append(all, string(lost.Delivery.Body)), first.handled())
	for _, d := range append(first.deliveries(), second.deliveries()...) {
		assert.Equal(t, 1, d.Attempt)
	}
}

func TestScenario_ForeignMetadataIsIgnored(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	otherOffset, _ := ledger{mark: 6, unfinished: []progress{{offset: 1, failures: 2}}}.encode(0, maxLedger)
	texts := []string{"AgAAAYp3c2d4", `{"version":1}`, "żółć", ledgerPrefix + "!", otherOffset}
	s := c.subscription(len(texts))
	var want []string
	for i, text := range texts {
		want = append(want, c.fill(s.Topic, int32(i), 0, 6)[3:]...)
		c.commitAs(s, int32(i), 3, text)
	}
	v := c.serve(s, settle.Options{}, acknowledge)
	c.eventually("everything is handled", func() bool { return c.unfinished(s) == 0 })
	assert.ElementsMatch(t, want, v.handled())
	assert.Equal(t, 2, strings.Count(v.logged(), "ledger ignored"))
}

func TestScenario_DeletedRecordDoesNotPinTheOffset(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, deleted := range map[string]int64{"the log is empty": 10, "the log has later records": 5} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(1)
			c.fill(s.Topic, 0, 0, 10)
			v := c.serve(s, settle.Options{}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				if recordOf(d).Offset == 2 {
					return retryInAnHour(ctx, d)
				}
				return settle.Ack()
			})
			v.awaitSettled(10)
			c.deleteBefore(s.Topic, deleted)
			signal(v.source.session().assigned) // instead of waiting for the watcher's interval
			assert.Equal(t, 1, v.awaitNotice(settle.NoticeWeakened, "lost if this consumer stops").Count)
			v.stop()
			require.EqualValues(t, 2, c.committed(s, 0).At)

			v = c.serve(s, settle.Options{}, acknowledge)
			assert.Equal(t, 1, v.awaitNotice(settle.NoticeWeakened, "so they are lost;").Count)
			c.awaitCommitted(s, 0, 10)
			assert.Contains(t, v.logged(), `level=ERROR msg="unfinished records lost: the broker deleted them"`)
			assert.Contains(t, v.logged(), "partition=0 offset=2 count=1")
			assert.Empty(t, v.handled())
		})
	}
}

// It measures the heap, so it does not run in parallel.
func TestScenario_FullLedgerPausesOnlyItsPartition(t *testing.T) {
	services.Extended(t)
	c := newCluster(t)
	s := c.subscription(2)
	const backlog, size = 12_000, 4 << 10
	for range backlog / 1000 {
		records := make([]*kgo.Record, 1000)
		for i := range records {
			// Equal values would compress, so that a single fetch held almost half of the backlog.
			records[i] = &kgo.Record{Topic: s.Topic, Value: []byte(incompressible(size))}
		}
		c.produce(records...)
	}
	before := liveHeap()
	v := c.serve(s, settle.Options{Workers: 4}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if recordOf(d).Partition == 0 {
			return retryInAnHour(ctx, d)
		}
		return settle.Ack()
	})
	v.awaitNotice(settle.NoticeHoldsFull, "partition 0 of topic")
	v.awaitState("the partition is paused", func(c *consumer) bool { return c.byID[partitionID{s.Topic, 0}].paused })
	for i := range 10 { // each takes a poll, which would also fetch the backlog
		c.fill(s.Topic, 1, i, i+1)
		c.awaitCommitted(s, 1, int64(i+1))
	}
	v.awaitSettled(800 + 10)
	assert.Less(t, liveHeap()-before, int64(backlog*size/2))
	v.stop()
	assert.Len(t, v.handled(), 800+10)
	assert.Contains(t, v.logged(), "its ledger is full of waiting records; set Subscription.RetryTopic")
	l, ok := decodeLedger(0, c.committed(s, 0).Metadata)
	assert.True(t, ok)
	assert.Len(t, l.unfinished, 800)
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestScenario_PausedPartitionResumesAfterItReturns(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(3)
	s.OrderByKey = true
	// Two partitions are paused behind a delay, and at least one of them moves.
	const backlog = 800 + 10 // the large records exceed any bufferLimit
	large := make([]byte, 900<<10)
	for partition := range int32(2) {
		records := make([]*kgo.Record, backlog)
		for i := range records {
			records[i] = &kgo.Record{Topic: s.Topic, Partition: partition, Key: []byte("account")}
			if i >= 800 {
				records[i].Value = large
			}
		}
		c.produce(records...)
	}
	var healed atomic.Bool
	handler := func(context.Context, *settle.Delivery) settle.Outcome {
		if healed.Load() {
			return settle.Ack()
		}
		return settle.Snooze(500 * time.Millisecond)
	}
	first := c.serve(s, settle.Options{}, handler)
	first.awaitState("two partitions are paused", func(c *consumer) bool {
		return len(slices.DeleteFunc(slices.Clone(c.partitions), func(p *partition) bool { return !p.paused })) == 2
	})
	second := c.serve(s, settle.Options{}, handler)
	third := c.serve(s, settle.Options{}, handler)
	first.awaitPartitions(1)
	second.stop()
	third.stop()
	first.awaitPartitions(3)
	healed.Store(true)
	c.awaitCommitted(s, 0, backlog)
	c.awaitCommitted(s, 1, backlog)
}

func TestScenario_CopiesDoNotGrow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	s.LongDelay = time.Millisecond
	dead := c.topic(1)
	published := time.Now().Add(-time.Hour).Truncate(time.Millisecond)
	headers := []kgo.RecordHeader{{Key: "via", Value: []byte("a")}, {Key: "flag"}, {Key: "via", Value: []byte("b")}}
	c.produce(&kgo.Record{Topic: s.Topic, Key: []byte{0xff}, Headers: headers, Timestamp: published})
	v := c.serve(s, settle.Options{MaxAttempts: 9, DeadLetter: dead}, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(time.Millisecond, errors.New(incompressible(5000)))
	})
	v.awaitSettled(9)
	for i, d := range v.deliveries() {
		assert.Equal(t, i+1, d.Attempt)
		assert.Equal(t, v.deliveries()[0].ID, d.ID)
		assert.True(t, published.Equal(d.Published))
		assert.Equal(t, settle.Headers{"via": HeaderValues{"a", "b"}, "flag": nil}, d.Headers)
	}
	copies := c.records(s.RetryTopic)
	letters := c.records(dead)
	require.Len(t, copies, 8)
	require.Len(t, letters, 1)
	for _, r := range append(copies, letters...) {
		assert.Equal(t, headers, r.Headers[:3])
		assert.Equal(t, []byte{0xff}, r.Key)
		assert.Nil(t, r.Value, "a tombstone stays one")
		assert.True(t, r.Timestamp.After(published), "retention counts from the copy")
		assert.Equal(t, []string{s.Topic, "0", "0"}, []string{lastHeader(r, HeaderTopic), lastHeader(r, HeaderPartition), lastHeader(r, HeaderOffset)})
	}
	assert.Equal(t, recordSize(copies[0]), recordSize(copies[7]))
	assert.Empty(t, lastHeader(letters[0], HeaderAttempts))

	// A dead letter that fails again replaces the headers of its first failure.
	again := Subscription{Broker: s.Broker, Topic: dead, Group: c.group()}
	deadAgain := c.topic(1)
	v = c.serve(again, settle.Options{DeadLetter: deadAgain}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errHandler) })
	v.awaitSettled(1)
	assert.Equal(t, 1, v.deliveries()[0].Attempt)
	assert.Len(t, c.records(deadAgain)[0].Headers, len(letters[0].Headers)-1) // without headerSources, because it has no RetryTopic
}

func TestScenario_FailedCopyKeepsTheRecord(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1, "max.message.bytes=2000")
	options := settle.Options{DeadLetter: c.topic(1, "max.message.bytes=2000")}
	for _, size := range []int{3000, 3000, 1000, 10} {
		c.produce(&kgo.Record{Topic: s.Topic, Value: []byte(incompressible(size))})
	}
	handler := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if recordOf(d).Offset == 1 {
			return retryInAnHour(ctx, d)
		}
		return settle.DeadLetter(errors.New(incompressible(1000)))
	}
	v := c.serve(s, options, handler)
	v.awaitSettled(3)
	v.awaitNotice(settle.NoticeRefused, options.DeadLetter)
	v.awaitNotice(settle.NoticeRefused, s.RetryTopic)
	v.stop()
	l, _ := decodeLedger(0, c.committed(s, 0).Metadata)
	require.Len(t, l.unfinished, 2, "the rejected dead letter, and the retry that waits in the ledger instead")
	assert.EqualValues(t, 1, l.unfinished[1].failures)
	letters := c.records(options.DeadLetter)
	require.Len(t, letters, 2)
	causes := []int{len(lastHeader(letters[0], settle.HeaderDeadCause)), len(lastHeader(letters[1], settle.HeaderDeadCause))}
	assert.ElementsMatch(t, []int{shortCause, 1000}, causes, "one fits only with a shorter cause")

	c.limitRecords(options.DeadLetter, 1<<20)
	v = c.serve(s, options, handler)
	c.awaitCommitted(s, 0, 1)
	assert.Len(t, v.handled(), 1)
	assert.Len(t, c.records(options.DeadLetter), 3)
}

func TestScenario_OldOwnerStartsNoPrefetchedRecord(t *testing.T) {
	services.Extended(t)
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(2)
		s.Protocol = protocol
		all := [][]string{c.fill(s.Topic, 0, 0, 50), c.fill(s.Topic, 1, 0, 50)}
		gates := []*gate{newGate(), newGate()}
		defer gates[0].open()
		defer gates[1].open()
		options := settle.Options{Workers: 2, Prefetch: 200, Lane: func(d *settle.Delivery) string { return string(d.Body[:1]) }}
		first := c.serve(s, options, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			return gates[recordOf(d).Partition].acknowledge(ctx, d)
		})
		first.awaitCalls(2)
		second := c.serve(s, options, acknowledge)
		moved := first.awaitRevocation()

		// The other partition continues, and is committed, while the rebalance waits.
		gates[1-moved].open()
		c.awaitCommitted(s, 1-moved, 50)
		assert.Empty(t, second.handled(), "the old owner's handler is still running")
		gates[moved].open()
		c.awaitCommitted(s, moved, 50)
		first.stop()
		assert.ElementsMatch(t, append(all[1-moved], all[moved][0]), first.handled())
		assert.Equal(t, all[moved][1:], second.handled())
		assert.NotContains(t, first.logged(), "level=WARN")
	})
}

func TestScenario_TransactionMarkersLeaveNoLag(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	v := c.serve(s, settle.Options{}, acknowledge)
	producer := c.client(kgo.TransactionalID(uniqueName()), kgo.DefaultProduceTopic(s.Topic))
	for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit, kgo.TryAbort} {
		require.NoError(t, producer.BeginTransaction())
		body := map[kgo.TransactionEndTry]string{kgo.TryAbort: "aborted", kgo.TryCommit: "committed"}[end]
		require.NoError(t, producer.ProduceSync(c.ctx(), kgo.StringRecord(body)).FirstErr())
		require.NoError(t, producer.EndTransaction(c.ctx(), end))
	}
	c.awaitCommitted(s, 0, 6)
	assert.Equal(t, []string{"committed"}, v.handled())
	assert.Zero(t, c.unfinished(s))
}
