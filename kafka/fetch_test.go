package kafka

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// fetchCounter counts the records that clients fetch.
type fetchCounter struct{ atomic.Int64 }

func (n *fetchCounter) OnFetchRecordBuffered(*kgo.Record) { n.Add(1) }

func TestFetch_NewOwnerSeeksPastFinishedRecords(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	var fetched fetchCounter
	s.Broker = c.broker(func(config *Config) {
		config.ClientOptions = []kgo.Opt{kgo.WithHooks(&fetched), kgo.FetchMaxPartitionBytes(1)} // one batch per fetch
	})
	const total = 50_000
	for from := 0; from < total; from += 1000 {
		c.fill(s.Topic, 0, from, from+1000)
	}
	var other []string // the seeks must not disturb this partition
	for from := 0; from < 20; from++ {
		other = append(other, c.fill(s.Topic, 1, from, from+1)...)
	}
	text, _ := ledger{mark: total - 2, unfinished: []progress{{offset: 3, failures: 1}, {offset: 25_500, failures: 2}}}.encode(0, maxLedger)
	c.commitAs(s, 0, 3, text)
	v := c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 0, total)
	c.awaitCommitted(s, 1, 20)
	assert.ElementsMatch(t, append(other, "0/3", "0/25500", "0/49998", "0/49999"), v.handled())
	assert.Less(t, fetched.Load(), int64(total/2))
}

func TestFetch_TruncationAmongSkippedRecordsRewindsTheSeek(t *testing.T) {
	services.Extended(t)
	p := testPartition(ledger{mark: 90_000, epoch: 1, unfinished: []progress{{offset: 3}}}, false)
	c := &consumer{byID: map[partitionID]*partition{p.partitionID: p}, poll: new(poll)}
	fetch := func(records []*kgo.Record) int64 {
		require.NoError(t, c.accept(p.topic, p.id, &kgo.FetchPartition{HighWatermark: 100_000, Records: records}))
		return c.poll.seeks[p.topic][0].Offset
	}
	require.EqualValues(t, 89_999, fetch(recordsAt(1, 3, 4)))
	require.EqualValues(t, 5, fetch(recordsAt(2, 89_999, 90_000)))
	fetch(recordsAt(2, 5))
	_, offsets := takeAll(p)
	assert.Equal(t, []int64{3, 5}, offsets)
}

// A poll returns its errors after its records, so the client may already have passed the point of truncation.
func TestFetch_RepeatsTheRecordsThatCameBeforeATruncationError(t *testing.T) {
	p := testPartition(ledger{mark: 10, epoch: 1}, false)
	c := &consumer{byID: map[partitionID]*partition{p.partitionID: p}, poll: new(poll)}
	for _, fetched := range []kgo.FetchPartition{
		{HighWatermark: 12, Records: recordsAt(1, 10, 11)},
		{HighWatermark: 9, Records: recordsAt(2, 7, 8)},
		{Err: &kgo.ErrDataLoss{ConsumedTo: 12, ResetTo: 7, ResetToEpoch: 1}},
	} {
		require.NoError(t, c.accept(p.topic, p.id, &fetched))
	}
	require.Equal(t, kgo.EpochOffset{Offset: 7, Epoch: 1}, c.poll.seeks[p.topic][0], "the epoch detects a second truncation")
	require.NoError(t, c.accept(p.topic, p.id, &kgo.FetchPartition{HighWatermark: 10, Records: recordsAt(2, 7, 8, 9)}))
	_, offsets := takeAll(p)
	assert.Equal(t, []int64{7, 8, 9}, offsets)
}

func TestFetch_RestartsAtTheOldestRecordIfAForeignCommitIsPastTheEnd(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	all := c.fill(s.Topic, 0, 0, 10)
	c.deleteBefore(s.Topic, 4)
	c.commitAs(s, 0, 50, "")
	v := c.serve(s, settle.Options{}, acknowledge)
	all = append(all, c.fill(s.Topic, 0, 10, 11)...)
	c.awaitCommitted(s, 0, 11)
	assert.Equal(t, all[4:], v.handled())
}

func TestFetch_BacklogDoesNotDelayAnotherPartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	c.fill(s.Topic, 0, 0, 20_000)
	var arrived atomic.Bool
	v := c.serve(s, settle.Options{Rate: settle.Rate{PerSecond: 100}}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		arrived.CompareAndSwap(false, recordOf(d).Partition == 1)
		return settle.Ack()
	})
	v.awaitCalls(1)
	c.fill(s.Topic, 1, 0, 1)
	c.eventually("the other partition's record is handled", arrived.Load)
	assert.Less(t, len(v.handled()), 15_000)
}

func TestBatch_GetsRecordsOfSeveralPartitions(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	c.fill(s.Topic, 0, 0, 750)
	c.fill(s.Topic, 1, 0, 750)
	sizes := make(chan int, 1500)
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.HandleBatch(&s, func(_ context.Context, batch []*settle.Delivery) (outcomes []settle.Outcome) {
		sizes <- len(batch)
		for range batch {
			outcomes = append(outcomes, settle.Ack())
		}
		return outcomes
	}, settle.Options{BatchSize: 1500, BatchWait: time.Hour})
	result := make(chan error, 1)
	go func() { result <- rt.Run(t.Context()) }()
	c.awaitCommitted(s, 0, 750)
	require.NoError(t, rt.Shutdown(c.ctx()))
	require.NoError(t, <-result)
	assert.Equal(t, 1500, <-sizes)
}
