package kafka

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// This file commits the ledgers, and ends a session whose commits no longer reach the coordinator.
//
// It sends its own requests, because the client library's commits wait until a classic rebalance has
// ended. The broker lets a member commit any partition, so ownership is checked here: a request takes
// its partitions and its generation under one hold of consumer.mu. A partition cannot reach another
// member before the generation changes.

const (
	commitInterval = 100 * time.Millisecond
	commitSoon     = 5 * time.Millisecond // for a retry, which waits for its commit
	commitBackoff  = 50 * time.Millisecond
)

// snapshot is the state of a partition that one commit covers.
type snapshot struct {
	partition            *partition
	ledger               ledger
	changes              uint64
	uncommitted, unsaved int
	size                 int  // of the encoded ledger
	whole                bool // see ledger.encode
}

// commitWithin makes the next commit start after at most delay. The caller holds mu.
func (c *consumer) commitWithin(delay time.Duration) {
	if delay < c.commitDelay {
		c.commitDelay = delay
		c.commitTimer.Reset(delay)
	}
}

// runCommits commits until the session is closed.
func (c *consumer) runCommits() {
	for {
		select {
		case <-c.commitTimer.C:
		case <-c.ctx.Done():
			return
		}
		c.mu.Lock()
		c.commitDelay = commitInterval
		c.commitTimer.Reset(commitInterval)
		lost := c.lost != nil
		c.unlock()
		if lost {
			return // Close makes the last commit
		}
		if c.commit(c.ctx) != nil {
			ctxtime.Sleep(c.ctx, commitBackoff)
		}
	}
}

// commitUntilDone retries a commit until it succeeds, cannot succeed, or ctx ends.
func (c *consumer) commitUntilDone(ctx context.Context) error {
	for {
		err := c.commit(ctx)
		if err == nil || ctx.Err() != nil || isEviction(err) || endsSession(err) {
			return err
		}
		ctxtime.Sleep(ctx, commitBackoff)
	}
}

// commit commits the partitions that have changed. Only one commit runs at a time.
func (c *consumer) commit(ctx context.Context) error {
	select {
	case c.commitTurn <- struct{}{}:
		defer func() { <-c.commitTurn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	request := kmsg.NewPtrOffsetCommitRequest()
	sent := time.Now()
	request.Group = c.source.Group
	c.mu.Lock()
	request.MemberID, request.Generation = c.client.GroupMetadata()
	snapshots := c.takeSnapshots()
	limit := c.ledgerLimit
	c.unlock()
	if len(snapshots) == 0 {
		return nil
	}
	byTopic := make(map[string][]kmsg.OffsetCommitRequestTopicPartition)
	for id, s := range snapshots {
		part := kmsg.NewOffsetCommitRequestTopicPartition()
		var metadata string
		metadata, s.whole = s.ledger.encode(sent.UnixMilli(), limit)
		part.Partition = id.number
		part.Offset = s.ledger.offset()
		part.Metadata = &metadata
		s.size = len(metadata)
		if len(s.ledger.unfinished) == 0 {
			part.LeaderEpoch = s.ledger.epoch // the next owner's client then detects truncation
		}
		byTopic[id.topic] = append(byTopic[id.topic], part)
	}
	for name, parts := range byTopic {
		request.Topics = append(request.Topics, kmsg.OffsetCommitRequestTopic{Topic: name, TopicID: c.topics[name].id, Partitions: parts})
	}
	ctx, cancel := context.WithTimeout(ctx, c.source.sessionTimeout()/3)
	defer cancel()
	response, err := request.RequestWith(ctx, c.client)

	c.mu.Lock()
	defer c.unlock()
	if err != nil {
		return c.commitFailure("", err)
	}
	for _, t := range response.Topics {
		name := c.topicName(t.Topic, t.TopicID)
		for _, part := range t.Partitions {
			id := partitionID{name, part.Partition}
			if s := snapshots[id]; s != nil {
				delete(snapshots, id)
				if failure := c.applyCommit(s, kerr.ErrorForCode(part.ErrorCode), sent); failure != nil {
					err = failure
				}
			}
		}
	}
	if err == nil && len(snapshots) > 0 {
		err = c.commitFailure("", errors.New("the response omits a partition"))
	}
	c.commitFailed = c.commitFailed && err != nil
	signal(c.deliverable)
	return err
}

// takeSnapshots returns the partitions to commit. An idle consumer commits one partition again from time
// to time, which proves that it is still a member. The caller holds mu.
func (c *consumer) takeSnapshots() map[partitionID]*snapshot {
	snapshots := make(map[partitionID]*snapshot)
	probe := time.Since(c.contact) > c.source.sessionTimeout()/6
	for _, p := range c.partitions {
		if p.mark >= 0 && (p.changes != p.saved || probe) {
			snapshots[p.partitionID] = &snapshot{partition: p, ledger: p.ledger(), changes: p.changes, uncommitted: p.uncommitted, unsaved: len(p.unsaved)}
			probe = false
		}
	}
	if probe { // no partition has a position, so there is nothing to fence
		c.contact = time.Now()
	}
	c.sinceCommit = 0
	return snapshots
}

// applyCommit processes the broker's answer for one partition. The caller holds mu.
func (c *consumer) applyCommit(s *snapshot, err error, sent time.Time) error {
	p := s.partition
	switch {
	case err == nil:
		c.contact = sent
		p.saved = s.changes
		p.uncommitted -= s.uncommitted
		p.markSaved(s.unsaved)
		if !s.whole {
			c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("kafka: a ledger of topic %q does not fit into a commit, "+
				"so a restart or a rebalance can repeat handled records and attempts; set Subscription.RetryTopic, or raise the broker's offset.metadata.max.bytes to %d", p.topic, maxLedger)})
		}
		return nil
	case errors.Is(err, kerr.OffsetMetadataTooLarge):
		c.contact = sent
		c.ledgerLimit = min(c.ledgerLimit, s.size*3/4)
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
			"kafka: the broker limits commit metadata, so fewer records can wait; raise its offset.metadata.max.bytes to %d", maxLedger)})
	case errors.Is(err, kerr.RebalanceInProgress): // only a member gets this answer
		c.contact = sent
	case errors.Is(err, kerr.IllegalGeneration), errors.Is(err, kerr.StaleMemberEpoch): // the client is about to learn the new one
	default:
		return c.commitFailure(p.topic, err)
	}
	return c.source.groupError(err)
}

// commitFailure ends the session if err means that no commit can succeed, and otherwise reports the
// start of an outage. It returns err with its source. The caller holds mu.
func (c *consumer) commitFailure(topic string, err error) error {
	switch err = c.topicError(topic, err); {
	case isEviction(err):
		c.lose(err)
		c.dropAll()
	case endsSession(err):
		c.lose(err)
	case !c.commitFailed && c.lost == nil:
		c.commitFailed = true
		c.notify(settle.Notice{Kind: settle.NoticeSettleFailed, Err: fmt.Errorf("cannot commit: %w", err)})
	}
	return err
}

// isEviction reports whether err means that the group has removed this member.
func isEviction(err error) bool {
	return errors.Is(err, kerr.UnknownMemberID) || errors.Is(err, kerr.FencedMemberEpoch) || errors.Is(err, kerr.GroupIDNotFound)
}

// runFence ends the session before the group can give its partitions to another member, if the
// coordinator is silent. The client library notices that too late, or never.
func (c *consumer) runFence() {
	limit := c.source.sessionTimeout() * 2 / 3
	for wait := limit; c.ctx.Err() == nil; {
		ctxtime.Sleep(c.ctx, wait)
		c.mu.Lock()
		if wait = limit - time.Since(c.contact); wait <= 0 {
			wait = limit
			if len(c.partitions) > 0 {
				c.lose(fmt.Errorf("%s: the group coordinator has accepted no commit for %v", c.source.Name(), limit))
			}
		}
		c.unlock()
	}
}
