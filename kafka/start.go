package kafka

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file starts the partitions that have no committed offset. Their start is committed, because the
// next owner might otherwise start at the end and skip records.

// copyLookupTimeout limits how long an unavailable RetryTopic or RedriveTopic delays an assignment.
const copyLookupTimeout = time.Second

// startOffsets returns where the partitions without a commit start. It leaves out those whose leader
// is unavailable; their first record or the watcher then sets the position.
func (c *consumer) startOffsets(commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) map[partitionID]int64 {
	began := time.Now()
	starts := make(map[partitionID]int64)
	missing := withoutOffset(commits)
	for _, name := range c.source.consumedTopics() {
		numbers := missing[name]
		if len(numbers) == 0 {
			continue
		}
		if ends := c.topics[name].ends; ends != nil {
			for _, number := range numbers {
				starts[partitionID{name, number}] = ends[number].Offset // 0 if it was added after Open
			}
			continue
		}
		timeout := c.lookupTimeout()
		if c.topics[name].holdsCopies {
			timeout = min(timeout, copyLookupTimeout)
		}
		ctx, cancel := context.WithDeadline(c.ctx, began.Add(timeout))
		oldest, _ := kadm.NewClient(c.source.Broker.client).ListStartOffsets(ctx, name)
		cancel()
		for _, number := range numbers {
			if start, ok := oldest.Lookup(name, number); ok && start.Err == nil {
				starts[partitionID{name, number}] = start.Offset
			}
		}
	}
	return starts
}

// lookupTimeout limits an optional request that delays an assignment.
func (c *consumer) lookupTimeout() time.Duration {
	return min(c.source.Broker.config.OperationTimeout, c.source.rebalanceTimeout()/8)
}

// withoutOffset returns the partitions that have no committed offset, by topic.
func withoutOffset(commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) map[string][]int32 {
	numbers := make(map[string][]int32)
	for id, commit := range commits {
		if commit.Offset < 0 {
			numbers[id.topic] = append(numbers[id.topic], id.number)
		}
	}
	return numbers
}

// startAt sets the position of a partition that has none.
func (p *partition) startAt(offset int64) {
	p.mark = offset
	p.next = offset
	p.committed = offset
	p.changes++
}

// isEstablished reports whether the group has committed offsets, or had some earlier in this process.
// Call it before joining, because the members of a new group commit as soon as they have partitions.
func (s *Subscription) isEstablished(ctx context.Context) bool {
	if _, ok := s.Broker.established.Load(s.Group); ok {
		return true
	}
	commits, _ := kadm.NewClient(s.Broker.client).FetchOffsets(ctx, s.Group) // only a warning depends on it
	return len(commits) > 0
}

// warnOfMissingOffsets warns of assigned partitions without an offset, unless the group is new. The
// caller holds mu.
func (c *consumer) warnOfMissingOffsets(commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) {
	start := "oldest record"
	if c.source.FromNow {
		start = "FromNow"
	}
	for name, numbers := range withoutOffset(commits) {
		if !c.established || c.topics[name].holdsCopies {
			continue
		}
		slices.Sort(numbers)
		c.reports = append(c.reports, func() {
			c.reg.Logger.Warn("partitions have no committed offset", "topic", name, "partitions", numbers, "start", start,
				"hint", "unless they are new, their offsets expired or another client never committed them; to start elsewhere, stop the group and reset them")
		})
	}
	c.established = true
	c.source.Broker.established.Store(c.source.Group, true)
}
