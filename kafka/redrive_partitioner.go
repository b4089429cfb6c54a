package kafka

import (
	"context"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file returns a redriven record to its original partition. The record's producer may have
// hashed its key differently than this client does.

type originalPartitionsKey struct{}

// toOriginalPartitions returns a context with which produce sends each record to its HeaderPartition,
// if the record has that header and the topic has that partition.
func toOriginalPartitions(ctx context.Context) context.Context {
	return context.WithValue(ctx, originalPartitionsKey{}, true)
}

// originalPartition returns the partition that toOriginalPartitions selects for r, if any.
func originalPartition(r *kgo.Record) (partition int, ok bool) {
	header := lastValue(r.Headers, HeaderPartition) // cheaper to find than a context value
	if header == nil || r.Context.Value(originalPartitionsKey{}) == nil {
		return 0, false
	}
	n, err := strconv.ParseUint(string(header), 10, 31)
	return int(n), err == nil
}

// partitioner returns the partitioner of Config.ClientOptions, or the default, extended for redrives.
func (b *Broker) partitioner() kgo.Partitioner {
	return redrivePartitioner{b.client.OptValue(kgo.RecordPartitioner).(kgo.Partitioner)}
}

// redrivePartitioner implements toOriginalPartitions, and leaves other records to base.
type redrivePartitioner struct{ base kgo.Partitioner }

// ForTopic implements kgo.Partitioner.
func (p redrivePartitioner) ForTopic(topic string) kgo.TopicPartitioner {
	extended := redriveTopicPartitioner{p.base.ForTopic(topic)}
	if sticky, ok := extended.TopicPartitioner.(kgo.TopicPartitionerOnNewBatch); ok {
		return struct {
			redriveTopicPartitioner
			kgo.TopicPartitionerOnNewBatch
		}{extended, sticky}
	}
	return extended
}

type redriveTopicPartitioner struct{ kgo.TopicPartitioner }

// RequiresConsistency implements kgo.TopicPartitioner.
func (p redriveTopicPartitioner) RequiresConsistency(r *kgo.Record) bool {
	_, ok := originalPartition(r)
	return ok || p.TopicPartitioner.RequiresConsistency(r)
}

// PartitionByBackup implements kgo.TopicBackupPartitioner. The library calls it in place of Partition.
func (p redriveTopicPartitioner) PartitionByBackup(r *kgo.Record, n int, backup kgo.TopicBackupIter) int {
	if partition, ok := originalPartition(r); ok && partition < n {
		return partition
	}
	if base, ok := p.TopicPartitioner.(kgo.TopicBackupPartitioner); ok {
		return base.PartitionByBackup(r, n, backup)
	}
	return p.Partition(r, n)
}
