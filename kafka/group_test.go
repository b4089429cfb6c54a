package kafka

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestRevocation_CancelledBatchSpendsNoAttemptOnAnyPartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	dead := c.topic(1)
	s.RebalanceTimeout = 6 * time.Second
	c.fillSecondAttempts(s)
	var batches events
	rt := &settle.Runtime{Logger: discard}
	rt.HandleBatch(&s, func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
		if recordOf(batch[0]).Offset > 0 || recordOf(batch[1]).Offset > 0 {
			return []settle.Outcome{settle.Ack(), settle.Ack()}
		}
		batches.add("started")
		<-ctx.Done()
		return slices.Repeat([]settle.Outcome{settle.Retry(ctx.Err())}, 2)
	}, settle.Options{Workers: 1, BatchSize: 2, BatchWait: time.Hour, MaxAttempts: 2, DeadLetter: dead})
	c.runUntilCleanup(rt.Run)
	batches.await(c, 1)

	second := c.serve(s, settle.Options{}, acknowledge)
	second.awaitSettled(1)
	kept := 1 - recordOf(second.deliveries()[0]).Partition
	c.fill(s.Topic, kept, 1, 2) // it completes the next batch
	c.eventually("the record of the partition that stays is finished", func() bool { return c.committed(s, kept).At > 0 })
	assert.Empty(t, c.records(dead))
}

func TestFromNow_SkipsNothingOnAPartitionThatWasAddedWhileItRan(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.FromNow = true
	s.Broker = c.broker(func(config *Config) { config.ClientOptions = []kgo.Opt{kgo.MetadataMaxAge(time.Second)} })
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitPartitions(1)
	added, err := c.admin.CreatePartitions(c.ctx(), 1, s.Topic)
	require.NoError(t, err)
	require.NoError(t, added.Error())
	v.awaitPartitions(2)
	v.stop()

	writer := c.client(kgo.RecordPartitioner(kgo.ManualPartitioner())) // it has no outdated metadata
	require.NoError(t, writer.ProduceSync(c.ctx(), &kgo.Record{Topic: s.Topic, Partition: 1, Value: []byte("new")}).FirstErr())
	v = c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 1, 1)
	assert.Equal(t, []string{"new"}, v.handled())
}
