package kafka

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// This file divides a retry topic into ranges of delays. A partition with a full ledger reads its next
// record only when an earlier one has finished. Copies with similar delays are due in about the order of
// their offsets, so that costs little.
//
// A topic has ranges if it has enough partitions, and more than its source. The division is not stored, and
// a consumer handles a copy in any partition.

const (
	// The shortest range ends at firstRangeEnd. Each further one ends rangeFactor times later, except that
	// the last has no end.
	delayRanges   = 6
	firstRangeEnd = 15 * time.Second
	rangeFactor   = 4

	minRangePartitions = 3
)

// rangedPartitions returns the partition count of a retry topic with ranges, for a source with that many.
func rangedPartitions(source int) int {
	return delayRanges * max(minRangePartitions, source/delayRanges+1)
}

// partitionsForDelay returns the partitions of a delay's range, in a topic with n of them. The longest
// delays come first, because those fill the old partitions of a topic that was extended.
func partitionsForDelay(delay time.Duration, n int) (first, count int) {
	index := delayRanges - 1
	for end := firstRangeEnd; index > 0 && delay >= end; end *= rangeFactor {
		index--
	}
	first = index * n / delayRanges
	return first, (index+1)*n/delayRanges - first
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
	return t != nil && t.partitions >= delayRanges*minRangePartitions && t.partitions > c.sourcePartitions()
}

// addRangesFix returns the advice for a retry topic without ranges whose ledger is full.
func (c *consumer) addRangesFix() string {
	return fmt.Sprintf("short retries wait behind them; run kafka-topics.sh --alter --topic %s --partitions %d, and restart the consumers",
		c.source.RetryTopic, rangedPartitions(c.sourcePartitions()))
}
