package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// This file keeps the checkpoints of a stopped group in step with a replay or a repair. An outdated
// checkpoint would undo the change once the group's offsets expire.
//
// The caller may know only the group and one of its topics, and may have other permissions than the
// consumers. So a change goes to the topic that a consumer with these permissions would choose, and to every
// other topic of the group that already has a checkpoint of the partition.

// attachCheckpoints finds the topics for the checkpoints of each partition. A partition whose offset has
// expired gets the ledger of its checkpoint, as it would in a consumer.
func (s *Subscription) attachCheckpoints(ctx context.Context, partitions []*storedPartition) error {
	owners, err := s.possibleOwners(ctx)
	if err != nil {
		return err
	}
	search := checkpointSearch{Subscription: s, partitions: partitions, newest: make(checkpoints)}
	for _, owner := range owners {
		if err := search.visit(ctx, owner); err != nil {
			return err
		}
	}
	if search.hidden != "" && !slices.ContainsFunc(partitions, func(p *storedPartition) bool { return p.checkpointTopics != nil }) {
		s.Broker.logger.Warn("kafka: cannot check whether the group has checkpoints", "group", s.Group, "topic", search.hidden,
			"effect", "a checkpoint would undo this change if the group's offsets expire",
			"hint", "if the consumers use Jobs, grant Read and Write on their checkpoint and redrive topics")
	}
	for _, p := range partitions {
		if saved, ok := search.newest[s.checkpointKeyOf(p)]; ok && needsCheckpoint(p.commit.At, p.commit.Metadata) {
			p.ledger, _ = decodeLedger(saved.Offset, saved.Metadata)
			p.resumed = true
		}
	}
	return nil
}

// possibleOwners returns the subscriptions that may write the checkpoints of s. Unless s comes from Jobs,
// these are the results of Jobs for the topics of the group, because s may name only a retry topic.
func (s *Subscription) possibleOwners(ctx context.Context) ([]*Subscription, error) {
	if s.fromJobs {
		return []*Subscription{s}, nil
	}
	commits, err := s.fetchCommits(ctx)
	if err != nil {
		return nil, err
	}
	topics := slices.AppendSeq(slices.Clone(s.sourceTopics()), maps.Keys(commits))
	slices.Sort(topics)
	var owners []*Subscription
	for _, topic := range slices.Compact(topics) {
		owners = append(owners, s.Broker.Jobs(topic, s.Group))
	}
	return owners, nil
}

// checkpointSearch is the state of one attachCheckpoints call.
type checkpointSearch struct {
	*Subscription
	partitions []*storedPartition
	newest     checkpoints
	hidden     string // a topic of which the client may not know whether it exists
}

// visit reads the topics in which owner may keep checkpoints. It fails if owner consumes one of the
// partitions and has such a topic, but the client may not use any.
func (s *checkpointSearch) visit(ctx context.Context, owner *Subscription) error {
	uses := []topicUse{owner.checkpointUse()}
	if owner.RedriveTopic != "" {
		uses = append(uses, topicUse{setting: "RedriveTopic", name: owner.RedriveTopic, consumed: true, copies: true})
	}
	isOwned := func(p *storedPartition) bool { return slices.Contains(owner.consumedTopics(), p.topic) }
	var forbidden error
	var isWritable, isChosen bool
	for _, use := range uses {
		_, err := s.Broker.describeTopic(ctx, s.Name(), "", use.name)
		switch {
		case errors.Is(err, kerr.UnknownTopicOrPartition):
			continue
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			s.hidden = cmp.Or(s.hidden, use.name)
			continue
		case err != nil:
			return err
		}
		if _, err := s.Broker.describeTopic(ctx, s.Name(), "", use.name, use.permissions()...); errors.Is(err, kerr.TopicAuthorizationFailed) {
			forbidden = cmp.Or(forbidden, err)
			continue
		} else if err != nil {
			return err
		}
		found, err := s.loadCheckpoints(ctx, use.name)
		if err != nil {
			return err
		}
		s.newest.merge(found)
		for _, p := range s.partitions {
			if _, has := found[s.checkpointKeyOf(p)]; has || !isChosen && isOwned(p) {
				p.checkpointTopics = append(p.checkpointTopics, use.name)
			}
		}
		isWritable = true
		if use.compacted {
			err := s.Broker.checkKeepsRecords(ctx, s.Name(), use.setting, use.name, withoutCheckpoints)
			if config, ok := errors.AsType[*settle.ConfigError](err); err != nil && (!ok || config.Setting != use.setting) {
				return err
			}
			isChosen = err == nil
		}
	}
	if forbidden != nil && !isWritable && slices.ContainsFunc(s.partitions, isOwned) {
		return fmt.Errorf("cannot update the group's checkpoints, so nothing was changed: %w", forbidden)
	}
	return nil
}

// checkpointKeyOf returns the key of a partition's checkpoints. Without a topic ID it returns "", which no
// checkpoint has, because the topic may have been recreated.
func (s *Subscription) checkpointKeyOf(p *storedPartition) string {
	if p.topicID == [16]byte{} {
		return ""
	}
	return (&topicInfo{id: p.topicID, group: s.Group}).checkpointKey(p.partitionID)
}

// writeStoppedCheckpoints writes the checkpoints of partitions that commitStopped has committed.
func (s *Subscription) writeStoppedCheckpoints(ctx context.Context, partitions []*storedPartition) error {
	var records []*kgo.Record
	for _, p := range partitions {
		t := &topicInfo{id: p.topicID, group: s.Group}
		for _, topic := range p.checkpointTopics {
			records = append(records, t.checkpointRecord(topic, p.partitionID, p.ledger))
		}
	}
	// Stopping between a commit and its checkpoint would leave the outdated one.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*s.Broker.config.OperationTimeout)
	defer cancel()
	if err := cmp.Or(s.Broker.produce(ctx, records)...); err != nil {
		return fmt.Errorf("%s: the change is committed, but is undone if the group's offsets expire before it resumes: cannot write its checkpoint: %w", s.Name(), err)
	}
	return nil
}
