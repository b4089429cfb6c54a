package kafka

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file starts the partitions that have no committed offset. Their start is committed, because the
// next owner might otherwise start at the end and skip records.
//
// FromNow applies until settle has started a topic, which its commit metadata shows. The first consumer
// commits the start of every partition before it writes such metadata. So a partition without an offset
// in a started topic was added later.

// The metadata of commits that have no ledger.
const (
	consumedMark = "settle-consumed" // by a consumer
	preparedMark = "settle-prepared" // by Prepare
)

// copyLookupTimeout limits how long an unavailable RetryTopic or RedriveTopic delays an assignment.
const copyLookupTimeout = time.Second

func isOwnMetadata(metadata string) bool {
	return metadata == consumedMark || metadata == preparedMark || strings.HasPrefix(metadata, ledgerPrefix)
}

func metadataOf(commit kmsg.OffsetFetchResponseGroupTopicPartition) string {
	if commit.Metadata == nil {
		return ""
	}
	return *commit.Metadata
}

// hasStarted reports whether settle has consumed or prepared a topic in the group.
func hasStarted(commits kadm.OffsetResponses, topic string) bool {
	for _, commit := range commits[topic] {
		if commit.At >= 0 && isOwnMetadata(commit.Metadata) {
			return true
		}
	}
	return false
}

// findStarts reads the checkpoints, and decides to which topics FromNow applies. Call it before joining,
// because the members of a new group commit as soon as they have partitions.
func (c *consumer) findStarts(ctx context.Context) error {
	s := c.source
	commits, err := s.fetchCommits(ctx)
	if err != nil {
		return err
	}
	_, c.established = s.Broker.established.Load(s.Group)
	c.established = c.established || len(commits) > 0
	if c.checkpointTopic, err = s.chooseCheckpointTopic(ctx, c.reg.Logger); err != nil {
		return err
	}
	if err := c.readCheckpoints(ctx, commits); err != nil {
		return err
	}
	for name, t := range c.topics {
		if hasStarted(commits, name) || len(t.checkpoints) > 0 {
			t.ends = nil
		}
		c.startsPending = c.startsPending || t.ends != nil
	}
	return nil
}

// commitStarts commits the start of each partition to which FromNow applies, also if another member owns
// it. The caller holds commitTurn.
func (c *consumer) commitStarts(ctx context.Context, request kmsg.OffsetCommitRequest, limit int) error {
	commits, err := c.source.fetchCommits(ctx)
	if err != nil {
		c.mu.Lock()
		defer c.unlock()
		return c.commitFailure("", err)
	}
	var starts []*snapshot
	for name, t := range c.topics {
		for number, end := range t.ends {
			if id := (partitionID{name, number}); commitOf(commits, id).At < 0 {
				l := ledger{mark: end.Offset, epoch: -1}
				starts = append(starts, &snapshot{partition: newPartition(id, t, l, false), ledger: l, whole: true})
			}
		}
	}
	for _, part := range splitCommit(starts, limit) {
		if err := c.sendCommit(ctx, request, part); err != nil {
			return err
		}
	}
	c.startsPending = false
	return nil
}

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

// warnOfMissingOffsets warns of assigned partitions without an offset, unless the group is new. The
// caller holds mu.
func (c *consumer) warnOfMissingOffsets(commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) {
	for name, numbers := range withoutOffset(commits) {
		if !c.established || c.topics[name].holdsCopies {
			continue
		}
		start := "oldest record"
		if c.topics[name].ends != nil {
			start = "FromNow"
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
