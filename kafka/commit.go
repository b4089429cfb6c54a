package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file commits the ledgers, and ends a session whose commits no longer reach the coordinator.
//
// It sends its own requests, because the client library's commits wait until a classic rebalance has
// ended. The broker lets a member commit any partition, so ownership is checked here: a request takes
// its partitions and its generation under one hold of consumer.mu. A partition cannot reach another
// member before the generation changes.

const (
	commitSoon    = 5 * time.Millisecond // how long an early commit gathers further retries
	commitBackoff = 50 * time.Millisecond

	// refreshInterval is how often an idle partition is committed and checkpointed again. Checkpoints and,
	// with ConsumerProtocol, the offsets of an empty group expire by their own age.
	refreshInterval = time.Hour

	// Each commit rewrites whole ledgers. Commits are spaced so that these average ledgerRate bytes a
	// second, after a burst of ledgerBurst at that rate.
	ledgerRate  = 128 << 10
	ledgerBurst = 250 * time.Millisecond

	// The coordinator stores a request as one batch, which its message.max.bytes limits.
	maxCommitSize  = 256 << 10
	commitOverhead = 80 // bytes per partition in that batch, without the names and the ledger
)

// snapshot is the state of a partition that one commit covers.
type snapshot struct {
	partition            *partition
	ledger               ledger
	changes              uint64
	uncommitted, unsaved int
	metadata             string // the encoded ledger
	whole                bool   // see ledger.encode
	refresh              bool   // it is the first commit of the assignment, or of a refreshInterval
}

// commitBy brings the next commit forward, so that it is done at about the given time. Large ledgers
// can delay it. The caller holds mu.
func (c *consumer) commitBy(deadline time.Time) {
	delay := max(time.Until(deadline)-commitSoon, commitSoon)
	if delay < time.Until(c.nextCommit) {
		c.scheduleCommit(delay)
	}
}

// scheduleCommit sets the time of the next commit. The caller holds mu.
func (c *consumer) scheduleCommit(delay time.Duration) {
	c.nextCommit = time.Now().Add(delay)
	c.commitTimer.Reset(delay)
}

// throttleCommits delays later commits, after a ledger of size bytes was stored. The caller holds mu.
func (c *consumer) throttleCommits(size int) {
	longest := min(max(time.Second, c.source.commitInterval()), c.source.probeInterval())
	delay := max(time.Until(c.throttledUntil), -ledgerBurst) + time.Duration(size)*time.Second/ledgerRate
	c.throttledUntil = time.Now().Add(min(delay, longest))
}

// runCommits commits until the session ends. Close makes the last commit.
func (c *consumer) runCommits() {
	for c.awaitCommitTime() {
		if c.commit(c.ctx) != nil {
			ctxtime.Sleep(c.ctx, commitBackoff)
			c.mu.Lock()
			c.commitBy(time.Now().Add(commitBackoff))
			c.unlock()
		}
	}
}

// awaitCommitTime waits until a commit should start. It returns false when the session has ended.
func (c *consumer) awaitCommitTime() bool {
	for {
		urgent := false
		select {
		case <-c.commitTimer.C:
		case <-c.commitNow:
			urgent = true
		case <-c.ctx.Done():
			return false
		}
		c.mu.Lock()
		if delay := time.Until(c.throttledUntil); delay > 0 && !urgent {
			c.scheduleCommit(delay)
			c.unlock()
			continue
		}
		c.scheduleCommit(c.source.commitInterval())
		alive := c.lost == nil
		c.unlock()
		return alive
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
	request.Group = c.source.Group
	c.mu.Lock()
	request.MemberID, request.Generation = c.client.GroupMetadata()
	snapshots := c.takeSnapshots()
	ledgerLimit := c.ledgerLimit
	commitLimit := c.commitLimit
	c.unlock()
	if len(snapshots) == 0 {
		return nil
	}
	now := time.Now().UnixMilli()
	for _, s := range snapshots {
		s.metadata, s.whole = s.ledger.encode(now, ledgerLimit)
		if s.metadata == "" && len(consumedMark) <= ledgerLimit {
			s.metadata = consumedMark
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.source.sessionTimeout()/3)
	defer cancel()
	if c.startsPending {
		if err := c.commitStarts(ctx, *request, commitLimit); err != nil {
			return err
		}
	}
	var err error
	for _, part := range splitCommit(snapshots, commitLimit) {
		err = cmp.Or(c.sendCommit(ctx, *request, part), err)
	}
	c.mu.Lock()
	defer c.unlock()
	c.commitFailed = c.commitFailed && err != nil
	signal(c.deliverable)
	c.wakeCommitWaiters()
	return err
}

// awaitCommit waits until a commit covers the given value of p.changes, and starts one if necessary.
func (c *consumer) awaitCommit(ctx context.Context, p *partition, changes uint64) error {
	c.mu.Lock()
	defer c.unlock()
	if p.saved < changes {
		signal(c.commitNow)
	}
	for p.saved < changes {
		if err := cmp.Or(c.lost, ctx.Err()); err != nil {
			return err
		}
		if c.byID[p.partitionID] != p {
			return errRevoked
		}
		if c.progressed == nil {
			c.progressed = make(chan struct{})
		}
		progressed := c.progressed
		c.unlock()
		select {
		case <-progressed:
		case <-ctx.Done():
		}
		c.mu.Lock()
	}
	return nil
}

// wakeCommitWaiters makes each awaitCommit check its partition again. The caller holds mu.
func (c *consumer) wakeCommitWaiters() {
	if c.progressed != nil {
		close(c.progressed)
		c.progressed = nil
	}
}

// commitPart is the partitions of one request.
type commitPart struct {
	snapshots map[partitionID]*snapshot
	size      int // bytes that the coordinator stores
}

// splitCommit divides snapshots into requests of at most limit bytes, or of one partition.
func splitCommit(snapshots []*snapshot, limit int) (parts []*commitPart) {
	var last *commitPart
	for _, s := range snapshots {
		size := commitOverhead + len(s.partition.group) + len(s.partition.topic) + len(s.metadata)
		if last == nil || last.size+size > limit {
			last = &commitPart{snapshots: make(map[partitionID]*snapshot)}
			parts = append(parts, last)
		}
		last.snapshots[s.partition.partitionID] = s
		last.size += size
	}
	return parts
}

// sendCommit adds partitions to a request, sends it and applies the response.
func (c *consumer) sendCommit(ctx context.Context, request kmsg.OffsetCommitRequest, part *commitPart) error {
	byTopic := make(map[string][]kmsg.OffsetCommitRequestTopicPartition)
	for id, s := range part.snapshots {
		commit := kmsg.NewOffsetCommitRequestTopicPartition()
		commit.Partition = id.number
		commit.Offset = s.ledger.offset()
		commit.Metadata = &s.metadata
		if len(s.ledger.unfinished) == 0 {
			commit.LeaderEpoch = s.ledger.epoch // the next owner's client then detects truncation
		}
		byTopic[id.topic] = append(byTopic[id.topic], commit)
	}
	for name, commits := range byTopic {
		request.Topics = append(request.Topics, kmsg.OffsetCommitRequestTopic{Topic: name, TopicID: c.topics[name].id, Partitions: commits})
	}
	sent := time.Now()
	response, err := request.RequestWith(ctx, c.client)

	c.mu.Lock()
	defer c.unlock()
	if err != nil {
		return c.commitFailure("", err)
	}
	for _, t := range response.Topics {
		name := c.topicName(t.Topic, t.TopicID)
		for _, answer := range t.Partitions {
			id := partitionID{name, answer.Partition}
			if s := part.snapshots[id]; s != nil {
				delete(part.snapshots, id)
				err = cmp.Or(c.applyCommit(s, kerr.ErrorForCode(answer.ErrorCode), sent), err)
			}
		}
	}
	// The coordinator of Kafka 4.4 reports a batch that is too large as an unknown error.
	if errors.Is(err, kerr.InvalidCommitOffsetSize) || errors.Is(err, kerr.UnknownServerError) && part.size > 4*maxLedger {
		c.commitLimit = min(c.commitLimit, part.size/2)
	}
	if err == nil && len(part.snapshots) > 0 {
		err = c.commitFailure("", errors.New("the response omits a partition"))
	}
	return err
}

// takeSnapshots returns the partitions to commit. An idle consumer commits one partition again from time
// to time, which proves that it is still a member. The caller holds mu.
func (c *consumer) takeSnapshots() (snapshots []*snapshot) {
	probe := time.Since(c.contact) > c.source.probeInterval()
	for _, p := range c.partitions {
		refresh := time.Since(p.refreshed) > refreshInterval
		if p.mark >= 0 && (p.changes != p.saved || probe || refresh) {
			snapshots = append(snapshots, &snapshot{
				partition: p, ledger: p.ledger(), changes: p.changes, uncommitted: p.uncommitted, unsaved: len(p.unsaved), refresh: refresh,
			})
			probe = probe && p.holdsCopies // its commit can be denied without ending the session
		}
	}
	if probe && len(snapshots) == 0 { // no partition has a position, so there is nothing to fence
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
		c.throttleCommits(len(s.metadata))
		p.committed = s.ledger.offset()
		p.saved = s.changes
		p.uncommitted -= s.uncommitted
		p.markSaved(s.unsaved)
		if s.refresh {
			p.refreshed = sent
		}
		c.noteCheckpoint(s)
		if !s.whole {
			c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("kafka: a ledger of topic %q does not fit into a commit, "+
				"so a restart or a rebalance can repeat handled records and attempts; set Subscription.RetryTopic, or raise the broker's offset.metadata.max.bytes to %d", p.topic, maxLedger)})
		}
		return nil
	case errors.Is(err, kerr.OffsetMetadataTooLarge):
		c.contact = sent
		c.ledgerLimit = min(c.ledgerLimit, len(s.metadata)*3/4)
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
	case endsSession(err) && !c.deniesCopies(topic, err):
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
