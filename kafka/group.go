package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// This file joins the group, and takes and gives up partitions.

const (
	// joinPatience is how long Open waits for the group to accept or reject the member. A rebalance can
	// take far longer than a start may.
	joinPatience = 2 * time.Second
	// cancelGrace is how long the cancelled handlers of a revoked partition get to return.
	cancelGrace = time.Second
)

// join creates the client, which joins the group, and starts the session's goroutines.
func (c *consumer) join(ctx context.Context) (err error) {
	s := c.source
	var commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition // passed between two callbacks
	options := slices.Concat(fetchOptions, s.Broker.retryDefaults(), s.Broker.clientOptions(
		kgo.WithContext(c.ctx), kgo.WithHooks(c), kgo.RetryTimeoutFn(s.retryTimeout),
		kgo.ConsumerGroup(s.Group), kgo.ConsumeTopics(slices.Collect(maps.Keys(c.topics))...),
		kgo.Balancers(s.balancer()), kgo.DisableAutoCommit(), kgo.KeepControlRecords(),
		kgo.SessionTimeout(s.sessionTimeout()), kgo.RebalanceTimeout(s.rebalanceTimeout()),
		kgo.HeartbeatInterval(min(time.Second, s.sessionTimeout()/10)),
		// If the client cannot locate a truncation, any offset but the oldest may skip records.
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, added map[string][]int32) {
			if len(added) == 0 {
				signal(c.joined)
			}
		}),
		kgo.OnOffsetsFetched(func(_ context.Context, _ *kgo.Client, response *kmsg.OffsetFetchResponse) (err error) {
			commits, err = c.readCommits(response)
			return err
		}),
		kgo.AdjustFetchOffsetsFn(func(_ context.Context, offsets map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
			c.assign(offsets, commits)
			c.announceAssigned()
			return offsets, nil
		}),
		kgo.OnPartitionsRevoked(c.revoke), kgo.OnPartitionsLost(c.evict),
	))
	if s.Protocol == ConsumerProtocol {
		options = append(options, kgo.ServerSideBalancer())
	}
	c.mu.Lock() // the callbacks use the client
	c.client, err = kgo.NewClient(options...)
	c.unlock()
	if err == nil && c.client.OptValue(kgo.BlockRebalanceOnPoll) == true {
		c.client.Close()
		err = errors.New("kgo.BlockRebalanceOnPoll would block every rebalance")
	}
	if err != nil {
		c.cancel()
		return s.invalid("Config.ClientOptions", s.Broker.redact(err).Error(), "remove that option")
	}
	for _, run := range []func(){c.runFetches, c.runCommits, c.runFence, c.runWatcher} {
		c.goroutines.Go(run)
	}
	if c.fallback != nil {
		c.goroutines.Go(c.findFallback)
	}
	if c.checkpointTopic != "" {
		c.goroutines.Go(c.runCheckpoints)
	}
	if s.RetryTopic != "" {
		c.goroutines.Go(c.runRenewals)
	}
	for name, t := range c.topics {
		if t.holdsCopies {
			c.goroutines.Go(func() { c.runStrays(name) })
		}
	}
	select {
	case <-c.joined:
	case <-time.After(joinPatience):
	case <-ctx.Done():
	}
	c.mu.Lock()
	err = c.lost
	c.unlock()
	if err != nil {
		_ = c.Close(ctx)
		if config, ok := errors.AsType[*settle.ConfigError](err); ok {
			return config
		}
	}
	return err
}

// topicName returns the name of a topic in a response, which has only its ID in newer versions.
func (c *consumer) topicName(name string, id [16]byte) string {
	for known, t := range c.topics {
		if name == "" && t.id == id {
			return known
		}
	}
	return name
}

// topicError is like groupError, and also recognizes a missing or forbidden topic.
func (c *consumer) topicError(topic string, err error) error {
	if reason, fix := topicProblem(topic, err, kmsg.ACLOperationRead); reason != "" && topic != "" {
		return &settle.ConfigError{Source: c.source.Name(), Setting: hook.SettingTopic, Reason: reason, Fix: fix, Err: err, Transient: true}
	}
	return c.source.groupError(err)
}

// endsSession reports whether err, a result of topicError, needs a change of the configuration. A
// connection that a restarting broker closes does not.
func endsSession(err error) bool {
	config, ok := errors.AsType[*settle.ConfigError](err)
	return ok && (!config.Transient || config.Setting == hook.SettingTopic)
}

// deniesCopies reports whether err means that a permission on RetryTopic or RedriveTopic was withdrawn.
// The session survives that, because the source topics do not depend on them.
func (c *consumer) deniesCopies(topic string, err error) bool {
	t := c.topics[topic]
	return t != nil && t.holdsCopies && errors.Is(err, kerr.TopicAuthorizationFailed)
}

// readCommits returns the group's commits for newly assigned partitions. After an error for one
// partition, the client library would silently not consume it.
func (c *consumer) readCommits(response *kmsg.OffsetFetchResponse) (map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition, error) {
	commits := make(map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition)
	for _, t := range response.Groups[0].Topics {
		name := c.topicName(t.Topic, t.TopicID)
		if name == "" {
			return nil, errRecreated
		}
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, c.topicError(name, err)
			}
			commits[partitionID{name, p.Partition}] = p
		}
	}
	return commits, nil
}

// assign creates the state of new partitions from their commits, before the client fetches them. For
// FromNow, it sets the offsets at which the client starts.
func (c *consumer) assign(offsets map[string]map[int32]kgo.Offset, commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) {
	c.resumeFromCheckpoints(offsets, commits)
	starts := c.startOffsets(commits)
	ends := c.endsAfterCrash(commits)
	c.finishPoll()
	c.mu.Lock()
	defer c.unlock()
	if c.lost != nil {
		return
	}
	if len(c.partitions) == 0 {
		c.contact = time.Now()
	}
	c.warnOfMissingOffsets(commits)
	for name, numbers := range offsets {
		t := c.topics[name]
		for number := range numbers {
			id := partitionID{name, number}
			l := ledger{mark: -1, epoch: -1}
			if commit := commits[id]; commit.Offset >= 0 {
				l = c.restore(id, commit)
			}
			p := c.addPartition(id, l)
			c.startGuard(p, l.unclean, ends)
			if start, ok := starts[id]; ok {
				p.startAt(start)
				if t.ends != nil {
					numbers[number] = kgo.NewOffset().At(start)
				}
			}
		}
	}
	signal(c.commitNow)
	signal(c.joined)
	signal(c.hungry)
	signal(c.assigned)
}

// addPartition adds a partition that resumes from l. The caller holds mu.
func (c *consumer) addPartition(id partitionID, l ledger) *partition {
	if old := c.byID[id]; old != nil {
		c.drop(old)
	}
	p := newPartition(id, c.topics[id.topic], l, c.source.ordered())
	p.serial = c.source.OrderByPartition
	p.memory = &c.memory
	c.memory.partitions++
	c.byID[id] = p
	c.partitions = append(c.partitions, p)
	return p
}

// restore returns the ledger of a commit. The caller holds mu.
func (c *consumer) restore(id partitionID, commit kmsg.OffsetFetchResponseGroupTopicPartition) ledger {
	metadata := metadataOf(commit)
	l, ok := decodeLedger(commit.Offset, metadata)
	if !ok {
		l.epoch = commit.LeaderEpoch
	}
	if !ok && strings.HasPrefix(metadata, ledgerPrefix) {
		c.reports = append(c.reports, func() {
			c.reg.Logger.Warn("ledger ignored: it is malformed or belongs to another offset", "topic", id.topic, "partition", id.number,
				"offset", commit.Offset, "hint", "every record from this offset on is delivered as a first attempt")
		})
	}
	return l
}

// revoke gives up partitions in a rebalance. It withdraws their prefetched deliveries, waits for their
// running handlers, commits and writes checkpoints. The session's other partitions continue meanwhile.
func (c *consumer) revoke(_ context.Context, _ *kgo.Client, revoked map[string][]int32) {
	var parts []*partition
	c.mu.Lock()
	for _, p := range c.partitions {
		if slices.Contains(revoked[p.topic], p.number) {
			parts = append(parts, p)
			p.phase = phaseRevoking
			c.withdraw(p)
		}
	}
	c.unlock()
	if len(parts) == 0 {
		return
	}
	c.finishPoll()
	timeout := c.source.rebalanceTimeout()
	ctx, cancel := context.WithTimeout(c.ctx, timeout*11/12)
	defer cancel()
	if !c.awaitHandlers(parts, timeout*2/3) {
		c.cancelHandlers(parts)
		c.awaitHandlers(parts, min(cancelGrace, timeout/12))
		c.deadLetterStarted(parts, timeout/12)
	}
	givesUp := func(p *partition) bool { return p.phase != phaseOwned }
	c.rescueDeleted(ctx, givesUp)
	c.endGuard(givesUp)
	err := c.commitUntilDone(ctx)
	if err != nil && c.ctx.Err() == nil {
		c.reg.Logger.Warn("commit failed in a rebalance", "error", err, "hint", "the next owner repeats the records that were handled since the last commit")
	}
	c.writeLastCheckpoints(ctx)
	c.mu.Lock()
	for _, p := range parts {
		c.drop(p)
	}
	c.unlock()
	c.announceRevoked(ctx, err)
}

// withdraw releases the deliveries of p whose handlers have not started. The caller holds mu.
func (c *consumer) withdraw(p *partition) {
	for e := p.last; e != nil && c.reg.Withdraw != nil; e = e.prev {
		if d := e.delivery; e.state == entryRunning && c.reg.Withdraw(&d.Delivery) {
			d.release()
			d.withdrawn = true
		}
	}
}

// awaitHandlers waits until no delivery of the partitions is running, and reports whether that happened.
func (c *consumer) awaitHandlers(parts []*partition, timeout time.Duration) bool {
	for expired := time.After(timeout); ; {
		c.mu.Lock()
		running := c.lost == nil && slices.ContainsFunc(parts, func(p *partition) bool { return p.counts[entryRunning] > 0 })
		c.unlock()
		if !running {
			return true
		}
		select {
		case <-c.quiet:
		case <-expired:
			return false
		}
	}
}

// cancelHandlers cancels the running handlers of partitions that cannot wait any longer.
func (c *consumer) cancelHandlers(parts []*partition) {
	c.mu.Lock()
	defer c.unlock()
	for _, p := range parts {
		p.phase = phaseExpired
		err := fmt.Errorf("kafka: %v is moving to another consumer; finish handlers sooner, or raise Subscription.RebalanceTimeout", p.partitionID)
		for e := p.first; e != nil; e = e.next {
			if e.state == entryRunning && c.lost == nil {
				c.notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &e.delivery.Delivery, Err: err})
			}
		}
	}
}

// evict ends a session whose partitions the group has taken away. The client library would rejoin, and
// the broker would then accept commits for them.
func (c *consumer) evict(context.Context, *kgo.Client, map[string][]int32) {
	c.mu.Lock()
	defer c.unlock()
	if len(c.partitions) > 0 { // otherwise OnGroupManageError follows, with the cause
		c.lose(fmt.Errorf("%s: the consumer is no longer a member of the group", c.source.Name()))
		c.dropAll()
	}
}

// OnGroupManageError implements kgo.HookGroupManageError.
func (c *consumer) OnGroupManageError(err error) {
	c.source.noteMissingRange(err)
	c.mu.Lock()
	defer c.unlock()
	c.lose(c.source.groupError(err))
}

// drop forgets a partition. Its deliveries can no longer be settled. The caller holds mu.
func (c *consumer) drop(p *partition) {
	if c.byID[p.partitionID] != p {
		return
	}
	delete(c.byID, p.partitionID)
	c.memory.partitions--
	c.partitions = slices.DeleteFunc(c.partitions, func(other *partition) bool { return other == p })
	for _, d := range p.truncate(0) { // a retained delivery must not keep the records in memory
		d.entry = nil
	}
	c.refill(p) // a pause would outlast the assignment
	c.wakeCommitWaiters()
	signal(c.quiet)
	signal(c.deliverable)
}

func (c *consumer) dropAll() {
	for _, p := range slices.Clone(c.partitions) {
		c.drop(p)
	}
}
