package kafka

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file divides a retry topic into ranges of delays. A partition with a full ledger reads its next
// record only when an earlier one has finished. Copies with similar delays are due in about the order of
// their offsets, so that costs little.
//
// A topic has ranges if its partition count is a large enough multiple of their number, and exceeds that of
// its source. Other topics keep spreading all copies over all partitions. The division is not stored, and a
// consumer handles a copy in any partition.

const (
	// The shortest range ends at firstRangeEnd. Each further one ends rangeFactor times later, except that
	// the last has no end.
	delayRanges   = 7
	firstRangeEnd = 15 * time.Second
	rangeFactor   = 4

	minRangePartitions = 3
)

// rangedPartitions returns the partition count of a retry topic with ranges, for a source with that many.
// A range is consumed by up to half as many processes as the source.
func rangedPartitions(source int) int { return delayRanges * max(minRangePartitions, (source+1)/2) }

// rangeOf returns the index of a delay's range. The longest delays come first, because those fill the old
// partitions of a topic that was extended.
func rangeOf(delay time.Duration) int {
	index := delayRanges - 1
	for end := firstRangeEnd; index > 0 && delay >= end; end *= rangeFactor {
		index--
	}
	return index
}

// partitionsForDelay returns the adjacent partitions of a delay's range, in a topic with n of them.
func partitionsForDelay(delay time.Duration, n int) (first, count int) {
	index := rangeOf(delay)
	first = index * n / delayRanges
	return first, (index+1)*n/delayRanges - first
}

// interleavedPartition returns one of a range's partitions, which are spread over a topic with n of them.
func interleavedPartition(delay time.Duration, n int) int {
	return rangeOf(delay) + delayRanges*rand.N(n/delayRanges)
}

// retryPlacement returns the rule for retry copies. The broker's range assignor gives adjacent partitions to
// one member, which would then run all retries of a delay.
func (c *consumer) retryPlacement() placement {
	switch {
	case !c.hasRanges():
		return byClient
	case c.source.Protocol == ConsumerProtocol:
		return byDelayInterleaved
	}
	return byDelay
}

// remainingDelay returns the time until a retry copy is due.
func remainingDelay(r *kgo.Record) time.Duration {
	return time.Until(time.UnixMilli(headerNumber(r, HeaderDue, maxDelay)))
}

// sourcePartitions returns the highest partition count among the source topics.
func (c *consumer) sourcePartitions() (n int) {
	for _, name := range c.source.sourceTopics() {
		n = max(n, c.topics[name].partitions)
	}
	return n
}

// hasRanges reports whether the retry topic had the partitions for ranges when the session opened.
func (c *consumer) hasRanges() bool {
	t := c.topics[c.source.RetryTopic]
	return t != nil && t.partitions%delayRanges == 0 && t.partitions >= rangedPartitions(1) && t.partitions > c.sourcePartitions()
}

// addPartitionsFix returns the advice for a retry topic whose ledger is full.
func (c *consumer) addPartitionsFix() string {
	now := c.topics[c.source.RetryTopic].partitions
	more := max(rangedPartitions(c.sourcePartitions()), (now/delayRanges+1)*delayRanges)
	return fmt.Sprintf("shorter retries can wait behind them; run kafka-topics.sh --alter --topic %s --partitions %d, and restart the consumers",
		c.source.RetryTopic, more)
}

// allowsRanges reports whether the assignor spreads the source's partitions evenly, however many the retry
// topic has.
func (s *Subscription) allowsRanges() bool {
	return s.Protocol == ClassicProtocol || s.prefersRange() && !s.Broker.lacksRange.Load()
}
