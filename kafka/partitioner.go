package kafka

import (
	"context"
	"math/rand/v2"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file chooses the partitions of the records that the client's partitioner does not suit.

// placement is a rule for the records of one call of produce.
type placement uint8

const (
	// byClient leaves every record to the partitioner of Config.ClientOptions, or to the default.
	byClient placement = iota
	// byOrigin sends a redriven record to its HeaderPartition, if the topic has that. The record's producer
	// may have hashed its key differently than this client does.
	byOrigin
	// byDelay sends a retry copy to the partitions of its delay; see retry_ranges.go.
	byDelay
	// byDelayInterleaved is like byDelay, but the partitions of a delay are not adjacent.
	byDelayInterleaved
	// inTurn gives each record without a key the next partition. The default partitioner would send 64 KiB
	// of jobs to one consumer.
	inTurn
)

type placementKey struct{}

// placed returns a context with which produce follows a rule.
func placed(ctx context.Context, rule placement) context.Context {
	return context.WithValue(ctx, placementKey{}, rule)
}

// placementOf returns the rule for a record that a producer is sending.
func placementOf(r *kgo.Record) placement {
	if slot := slotOf(r); slot != nil {
		return slot.placement
	}
	return byClient
}

// originalPartition returns the HeaderPartition of r, if it has one.
func originalPartition(r *kgo.Record) (partition int, ok bool) {
	n, err := strconv.ParseUint(lastHeader(r, HeaderPartition), 10, 31)
	return int(n), err == nil
}

// defaultPartitioner equals the default of franz-go. Naming it shows whether Config.ClientOptions has another.
var defaultPartitioner = kgo.UniformBytesPartitioner(64<<10, true, true, nil)

// clientPartitioner returns the partitioner of Config.ClientOptions, or the default.
func (b *Broker) clientPartitioner() kgo.Partitioner {
	return b.client.OptValue(kgo.RecordPartitioner).(kgo.Partitioner)
}

// placingPartitioner applies the placements, and leaves other records to base.
type placingPartitioner struct{ base kgo.Partitioner }

// ForTopic implements kgo.Partitioner.
func (p placingPartitioner) ForTopic(topic string) kgo.TopicPartitioner {
	extended := &placingTopicPartitioner{
		TopicPartitioner: p.base.ForTopic(topic), custom: p.base != defaultPartitioner,
		turn: rand.N(1 << 16), // processes that publish one job each must not choose the same partition
	}
	if sticky, ok := extended.TopicPartitioner.(kgo.TopicPartitionerOnNewBatch); ok {
		return struct {
			*placingTopicPartitioner
			kgo.TopicPartitionerOnNewBatch
		}{extended, sticky}
	}
	return extended
}

// placingTopicPartitioner is the partitioner of one topic. The library does not call it concurrently.
type placingTopicPartitioner struct {
	kgo.TopicPartitioner
	custom bool // the user has chosen the embedded partitioner, so inTurn does not apply
	turn   int
}

// RequiresConsistency implements kgo.TopicPartitioner. Without it, the library numbers only the partitions
// that have a leader.
func (p *placingTopicPartitioner) RequiresConsistency(r *kgo.Record) bool {
	switch placementOf(r) {
	case byOrigin:
		if _, ok := originalPartition(r); ok {
			return true
		}
	case byDelay, byDelayInterleaved: // a neighbouring range is better than a wait for a leader
		return false
	}
	return p.TopicPartitioner.RequiresConsistency(r)
}

// PartitionByBackup implements kgo.TopicBackupPartitioner. The library calls it in place of Partition.
// It keeps records out of blocked partitions; see abandoned.go.
func (p *placingTopicPartitioner) PartitionByBackup(r *kgo.Record, n int, backup kgo.TopicBackupIter) int {
	to := partitionChoice{topic: r.Topic, index: p.choose(r, n, backup), candidates: n}
	slot := slotOf(r)
	if slot == nil {
		return to.index
	}
	for others := n - 1; others > 0 && slot.abandoned.block(to) && !p.RequiresConsistency(r); others-- {
		to.index = (to.index + 1) % n
	}
	if !slot.assign(to) {
		return -1 // the library fails only this record
	}
	return to.index
}

// choose returns the index of the partition that r belongs in.
func (p *placingTopicPartitioner) choose(r *kgo.Record, n int, backup kgo.TopicBackupIter) int {
	switch rule := placementOf(r); {
	case rule == byOrigin:
		if partition, ok := originalPartition(r); ok && partition < n {
			return partition
		}
	case rule == byDelay && n >= delayRanges:
		first, count := partitionsForDelay(remainingDelay(r), n)
		return first + rand.N(count)
	case rule == byDelayInterleaved && n >= delayRanges:
		return interleavedPartition(remainingDelay(r), n)
	case rule == inTurn && r.Key == nil && !p.custom:
		p.turn = (p.turn + 1) % n
		return p.turn
	}
	if base, ok := p.TopicPartitioner.(kgo.TopicBackupPartitioner); ok {
		return base.PartitionByBackup(r, n, backup)
	}
	return p.Partition(r, n)
}
