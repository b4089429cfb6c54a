package kafka

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// Replay describes where [Subscription.Replay] moves a group.
type Replay struct {
	// From selects, in each partition, the first record whose timestamp is not earlier. It is required,
	// and must not be in the future.
	From time.Time
	// SkipEarlier discards the waiting and unread records before From, so the group never handles them.
	// By default they are kept.
	SkipEarlier bool
	// DryRun returns the result, but changes nothing.
	DryRun bool
}

// ReplayResult is the effect of a [Replay] on one partition. Its counts are of offsets, so they include
// transaction markers and gaps from compaction.
type ReplayResult struct {
	Topic     string
	Partition int32
	// Before and After are the committed offsets. Before is -1 if the group had none.
	Before, After int64
	// Repeated counts the finished records that the group will handle again.
	Repeated int64
	// Skipped counts the unfinished records that the group will never handle.
	Skipped int64
}

// replayBatch is the number of partitions in one commit. Their ledgers stay below the broker's 1 MB.
const replayBatch = 100

// Replay makes the group handle every record from a time on, as a first attempt. A group that has no
// offsets or checkpoints for a topic starts at that time. The group keeps its position in RetryTopic and
// RedriveTopic.
//
// The group must be stopped or paused, or the error is [ErrGroupActive]. Replay needs the same
// permissions as a consumer, because it also updates the checkpoints of a [Broker.Jobs] group. A
// failed commit can leave some partitions changed; repeat the call before the group resumes.
func (s *Subscription) Replay(ctx context.Context, r Replay) ([]ReplayResult, error) {
	if err := s.checkReplay(ctx, r); err != nil {
		return nil, err
	}
	partitions, err := s.readStopped(ctx)
	if err != nil {
		return nil, err
	}
	topics := s.sourceTopics()
	partitions = slices.DeleteFunc(partitions, func(p *storedPartition) bool { return !s.hasSource(p.topic) })
	admin := kadm.NewClient(s.Broker.client)
	// The end comes first, so that a record which arrives during the search is not skipped.
	stable, err := listed(admin.ListCommittedOffsets(ctx, topics...))
	if err != nil {
		return nil, s.groupError(err)
	}
	found, err := listed(admin.ListOffsetsAfterMilli(ctx, max(r.From.UnixMilli(), 0), topics...))
	if err != nil {
		return nil, s.groupError(err)
	}
	started := make(map[string]bool)
	for _, p := range partitions {
		started[p.topic] = started[p.topic] || p.hasPosition()
	}
	results := make([]ReplayResult, len(partitions))
	for i, p := range partitions {
		offset := min(found[p.topic][p.number].Offset, stable[p.topic][p.number].Offset)
		results[i] = p.replayFrom(max(offset, p.start), r.SkipEarlier || !started[p.topic])
	}
	if r.DryRun {
		return results, nil
	}
	for batch := range slices.Chunk(partitions, replayBatch) {
		if err := s.commitStopped(ctx, batch...); err != nil {
			return nil, fmt.Errorf("%w; some partitions may have changed, so repeat the replay before the group resumes", err)
		}
	}
	return results, nil
}

func (s *Subscription) checkReplay(ctx context.Context, r Replay) error {
	if err := s.Check(settle.Registration{}); err != nil {
		return err
	}
	if r.From.IsZero() || r.From.After(time.Now()) {
		return s.invalid("Replay.From", "it is missing or in the future", "use a past time, and check its time zone")
	}
	for _, topic := range s.sourceTopics() {
		if _, err := s.Broker.describeTopic(ctx, s.Name(), hook.SettingTopic, topic, kmsg.ACLOperationRead); err != nil {
			return err
		}
	}
	return nil
}

// replayFrom edits the ledger, so that the records from an offset on are unread.
func (p *storedPartition) replayFrom(offset int64, skipEarlier bool) ReplayResult {
	result := ReplayResult{Topic: p.topic, Partition: p.number, Before: p.commit.At}
	if p.hasPosition() {
		result.Repeated = max(0, p.end-offset-p.backlogFrom(offset))
	}
	if skipEarlier {
		result.Skipped = p.backlog() - p.backlogFrom(offset)
		p.ledger = ledger{mark: offset, epoch: -1}
	} else if offset < p.ledger.mark {
		i, _ := p.findEntry(offset)
		p.ledger.unfinished = p.ledger.unfinished[:i]
		p.ledger.mark = offset
		p.ledger.unclean = false // or the finished records would become suspects of a crash
	}
	result.After = p.ledger.offset()
	return result
}
