package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

// This file reads the commits and the members of a group, without joining it.

var _ settle.PartitionSource = (*Subscription)(nil)

// Partitions returns the group's progress on each partition of its topics, RetryTopic and
// RedriveTopic, in that order. It needs the Describe permission on them and on the group, and no
// running consumer. It implements [settle.PartitionSource].
func (s *Subscription) Partitions(ctx context.Context) ([]settle.Partition, error) {
	if err := s.Check(settle.Registration{}); err != nil {
		return nil, err
	}
	stored, err := s.readPartitions(ctx)
	if err != nil {
		return nil, err
	}
	stable, err := listed(kadm.NewClient(s.Broker.client).ListCommittedOffsets(ctx, s.consumedTopics()...))
	if err != nil {
		return nil, s.groupError(err)
	}
	members, err := s.readMembers(ctx)
	if err != nil {
		return nil, err
	}
	partitions := make([]settle.Partition, len(stored))
	for i, p := range stored {
		partitions[i] = settle.Partition{
			Topic: p.topic, Number: p.number, Committed: p.commit.At, End: p.end, Backlog: p.backlog(),
			BehindTransaction: max(0, p.end-stable[p.topic][p.number].Offset), Waiting: p.waiting(),
		}
		for _, m := range members {
			if m.assigned.Lookup(p.topic, p.number) {
				partitions[i].Owner = m.id
				partitions[i].Host = strings.TrimPrefix(m.host, "/")
			}
		}
	}
	return partitions, nil
}

// storedPartition is the broker's state of a group on one partition.
type storedPartition struct {
	partitionID
	topicID    [16]byte
	start, end int64       // of the log
	commit     kadm.Offset // At is -1 if there is none
	ledger     ledger      // without a commit, its mark is where a consumer would start

	// Only readStopped sets these.
	resumed          bool     // the ledger comes from a checkpoint
	checkpointTopics []string // where a change must write the checkpoint
}

// hasPosition reports whether the group has an offset or a checkpoint for the partition.
func (p *storedPartition) hasPosition() bool { return p.commit.At >= 0 || p.resumed }

// waiting returns the entries of the ledger whose records retention has not deleted.
func (p *storedPartition) waiting() (records []settle.WaitingRecord) {
	for _, e := range p.ledger.unfinished {
		if e.offset < p.start {
			continue
		}
		r := settle.WaitingRecord{Offset: e.offset, Attempts: int(e.failures), Snoozes: int(e.snoozes)}
		if e.due != 0 {
			r.Due = time.UnixMilli(e.due)
		}
		records = append(records, r)
	}
	return records
}

// backlog counts the unfinished records that are still in the log.
func (p *storedPartition) backlog() int64 { return p.backlogFrom(p.start) }

// backlogFrom counts the unfinished records from an offset on.
func (p *storedPartition) backlogFrom(offset int64) int64 {
	i, _ := p.findEntry(offset)
	return int64(len(p.ledger.unfinished)-i) + max(0, p.end-max(p.ledger.mark, offset))
}

// findEntry returns the index of the ledger's first entry from an offset on, and whether it has that offset.
func (p *storedPartition) findEntry(offset int64) (int, bool) {
	return slices.BinarySearchFunc(p.ledger.unfinished, offset, func(e progress, offset int64) int { return cmp.Compare(e.offset, offset) })
}

func (s *Subscription) consumedTopics() (names []string) {
	for _, use := range s.topicUses("") {
		names = append(names, use.name)
	}
	return names
}

// readPartitions returns every partition that the subscription consumes.
func (s *Subscription) readPartitions(ctx context.Context) ([]*storedPartition, error) {
	topicIDs := make(map[string][16]byte)
	for _, use := range s.topicUses("") {
		metadata, err := s.Broker.describeTopic(ctx, s.Name(), use.setting, use.name)
		if err != nil {
			return nil, err
		}
		topicIDs[use.name] = metadata.TopicID
	}
	commits, err := s.fetchCommits(ctx)
	if err != nil {
		return nil, err
	}
	admin := kadm.NewClient(s.Broker.client)
	topics := s.consumedTopics()
	starts, err := listed(admin.ListStartOffsets(ctx, topics...))
	if err != nil {
		return nil, s.groupError(err)
	}
	ends, err := listed(admin.ListEndOffsets(ctx, topics...))
	if err != nil {
		return nil, s.groupError(err)
	}
	var all []*storedPartition
	for _, topic := range topics {
		for _, number := range slices.Sorted(maps.Keys(ends[topic])) {
			id := partitionID{topic, number}
			p := &storedPartition{
				partitionID: id, topicID: topicIDs[topic],
				start: starts[topic][number].Offset, end: ends[topic][number].Offset, commit: commitOf(commits, id),
			}
			switch {
			case p.commit.At >= 0:
				p.ledger, _ = decodeLedger(p.commit.At, p.commit.Metadata)
			case s.FromNow && s.hasSource(topic) && !hasStarted(commits, topic):
				p.ledger = ledger{mark: p.end, epoch: -1}
			default:
				p.ledger = ledger{mark: p.start, epoch: -1}
			}
			all = append(all, p)
		}
	}
	return all, nil
}

// fetchCommits returns the group's offsets. It waits for a coordinator, which a new cluster does not
// have at first.
func (s *Subscription) fetchCommits(ctx context.Context) (commits kadm.OffsetResponses, err error) {
	err = s.Broker.retry(ctx, func() (err error) {
		commits, err = kadm.NewClient(s.Broker.client).FetchOffsets(ctx, s.Group)
		return cmp.Or(err, commits.Error())
	})
	if errors.Is(err, kerr.GroupIDNotFound) {
		return nil, nil
	}
	return commits, s.groupError(err)
}

func commitOf(commits kadm.OffsetResponses, id partitionID) kadm.Offset {
	if commit, ok := commits.Lookup(id.topic, id.number); ok {
		return commit.Offset
	}
	return kadm.Offset{At: -1}
}

// groupMember is a running consumer of a group.
type groupMember struct {
	id, host string
	topics   []string // that it subscribes to
	assigned kadm.TopicsSet
}

// readMembers returns the members of the group, whichever protocol they use.
func (s *Subscription) readMembers(ctx context.Context) (members []groupMember, err error) {
	groups, err := kadm.NewClient(s.Broker.client).DescribeGroups(ctx, s.Group)
	group := groups[s.Group]
	err = cmp.Or(err, group.Err)
	if errors.Is(err, kerr.GroupIDNotFound) || err == nil && group.State == "Dead" { // no classic group has the name
		return s.readConsumerProtocolMembers(ctx)
	}
	for _, m := range group.Members {
		member := groupMember{id: m.MemberID, host: m.ClientHost}
		if join, ok := m.Join.AsConsumer(); ok {
			member.topics = join.Topics
		}
		if assignment, ok := m.Assigned.AsConsumer(); ok {
			for _, t := range assignment.Topics {
				member.assigned.Add(t.Topic, t.Partitions...)
			}
		}
		members = append(members, member)
	}
	return members, s.groupError(err)
}

func (s *Subscription) readConsumerProtocolMembers(ctx context.Context) (members []groupMember, err error) {
	request := kmsg.NewPtrConsumerGroupDescribeRequest()
	request.Groups = []string{s.Group}
	response, err := request.RequestWith(ctx, s.Broker.client)
	if err != nil {
		if isUnsupportedRequest(err) {
			return nil, nil
		}
		return nil, s.groupError(err)
	}
	for _, group := range response.Groups {
		if err := kerr.ErrorForCode(group.ErrorCode); err != nil && err != kerr.GroupIDNotFound && !isUnsupportedRequest(err) {
			return nil, s.groupError(err)
		}
		for _, m := range group.Members {
			member := groupMember{id: m.MemberID, host: m.ClientHost, topics: m.SubscribedTopics}
			for _, t := range m.Assignment.TopicPartitions {
				member.assigned.Add(t.Topic, t.Partitions...)
			}
			members = append(members, member)
		}
	}
	return members, nil
}

// isUnsupportedRequest reports whether the broker, or the version that kgo.MaxVersions selects, lacks a
// request. franz-go does not export its errors for that.
func isUnsupportedRequest(err error) bool {
	return errors.Is(err, kerr.UnsupportedVersion) || strings.Contains(err.Error(), "broker is too old") ||
		strings.Contains(err.Error(), "request key is unknown")
}
