package kafka

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file lets a Jobs group resume after Kafka has deleted its offsets, which it does when a group
// stays empty. Workers copy their commits to a topic as checkpoints. A checkpoint follows its commit, so
// resuming from it can repeat records, but skips none. contributing/stored-formats.md describes the format.

const (
	checkpointInterval = 5 * time.Second
	// redriveCheckpointInterval applies to RedriveTopic, where no compaction removes old checkpoints.
	redriveCheckpointInterval = time.Minute
)

// checkpoint is the value of a checkpoint record.
type checkpoint struct {
	Offset   int64  `json:"offset"`
	Metadata string `json:"metadata"`

	written time.Time // the timestamp of the record
}

// checkpoints holds the newest checkpoint of each key.
type checkpoints map[string]checkpoint

// merge adds the checkpoints of another topic. A group has both if its own topic was unusable for a time.
func (all checkpoints) merge(other checkpoints) {
	for key, saved := range other {
		if known, ok := all[key]; !ok || !saved.written.Before(known.written) {
			all[key] = saved
		}
	}
}

// pendingCheckpoint is an accepted commit whose checkpoint is not confirmed yet.
type pendingCheckpoint struct {
	partition *partition
	ledger    ledger
}

// checkpointKey includes the topic ID, so that a recreated topic does not inherit checkpoints.
func (t *topicInfo) checkpointKey(id partitionID) string {
	return fmt.Sprintf("%s:%x:%d", targetOf(t.group, id.topic), t.id, id.number)
}

const withoutCheckpoints = "finished records run again if the group's offsets expire"

// checkpointUse returns the group's own topic for checkpoints.
func (s *Subscription) checkpointUse() topicUse {
	return topicUse{setting: "CreateTopics", name: s.derivedTopic("checkpoints"), consumed: true, copies: true, compacted: true}
}

// chooseCheckpointTopic returns the topic for the checkpoints of a session, or "" if it writes none. That
// is RedriveTopic if the group's own topic is missing or forbidden, or expires its records.
func (s *Subscription) chooseCheckpointTopic(ctx context.Context, logger *slog.Logger) (string, error) {
	if !s.fromJobs {
		return "", nil
	}
	own := s.checkpointUse()
	err := s.provideTopic(ctx, logger, own)
	if err == nil {
		err = s.Broker.checkKeepsRecords(ctx, s.Name(), own.setting, own.name, withoutCheckpoints)
	}
	obstacle, ok := errors.AsType[*settle.ConfigError](err)
	if !ok || obstacle.Setting != own.setting || s.RedriveTopic == "" {
		return own.name, err
	}
	logger.Info("kafka: checkpoints are stored in the redrive topic", "topic", s.RedriveTopic, "reason", obstacle.Reason, "hint", obstacle.Fix)
	return s.RedriveTopic, nil
}

// needsCheckpoint reports whether a commit holds no progress of a consumer.
func needsCheckpoint(offset int64, metadata string) bool {
	return offset < 0 || metadata == preparedMark
}

// readCheckpoints fills topicInfo.checkpoints, unless every partition has a consumer's commit.
func (c *consumer) readCheckpoints(ctx context.Context, commits kadm.OffsetResponses) error {
	known := make(map[string]partitionID)
	needed := false
	for name, t := range c.topics {
		if t.id == [16]byte{} { // a service without topic IDs cannot rule out that the topic was recreated
			continue
		}
		t.checkpoints = make(map[int32]checkpoint)
		for number := range int32(t.partitions) {
			id := partitionID{name, number}
			known[t.checkpointKey(id)] = id
			commit := commitOf(commits, id)
			needed = needed || needsCheckpoint(commit.At, commit.Metadata)
		}
	}
	if !needed || c.checkpointTopic == "" {
		return nil
	}
	all := c.readEarlierCheckpoints(ctx)
	current, err := c.source.loadCheckpoints(ctx, c.checkpointTopic)
	if err != nil {
		return err
	}
	all.merge(current)
	for key, id := range known {
		if saved, ok := all[key]; ok {
			c.topics[id.topic].checkpoints[id.number] = saved
		}
	}
	return nil
}

// readEarlierCheckpoints returns the checkpoints in the topic that this session does not write to. An
// earlier session may have used that topic, but it must not prevent a start.
func (c *consumer) readEarlierCheckpoints(ctx context.Context) checkpoints {
	s := c.source
	topic := s.RedriveTopic
	if topic == c.checkpointTopic {
		topic = s.checkpointUse().name
	}
	found := make(checkpoints)
	if topic == "" {
		return found
	}
	opening, cancel := context.WithTimeout(ctx, c.lookupTimeout())
	defer cancel()
	log, err := s.Broker.openReader(opening, s.Name(), topic, kmsg.ACLOperationRead)
	if err == nil {
		err = found.load(ctx, log)
	}
	isAbsent := errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.TopicAuthorizationFailed)
	if err != nil && !isAbsent && ctx.Err() == nil {
		c.reg.Logger.Warn("cannot search for earlier checkpoints", "topic", topic, "error", err)
	}
	return found
}

// loadCheckpoints returns the checkpoints in a topic.
func (s *Subscription) loadCheckpoints(ctx context.Context, topic string) (checkpoints, error) {
	log, err := s.Broker.openReader(ctx, s.Name(), topic)
	if err != nil {
		return nil, err
	}
	found := make(checkpoints)
	return found, found.load(ctx, log)
}

// load stores the last checkpoint of each key in log. It skips the redriven records of a redrive topic.
func (all checkpoints) load(ctx context.Context, log *topicReader) error {
	for {
		record, err := log.next(ctx, false)
		if record == nil {
			return err
		}
		saved := checkpoint{written: record.Timestamp}
		isCheckpoint := strings.HasPrefix(lastHeader(record, HeaderFor), targetOf("", ""))
		if isCheckpoint && json.Unmarshal(record.Value, &saved) == nil && saved.Offset >= 0 {
			all[string(record.Key)] = saved
		}
	}
}

// resumeFromCheckpoints replaces the missing commits of new partitions, and the offsets at which the
// client starts them.
func (c *consumer) resumeFromCheckpoints(offsets map[string]map[int32]kgo.Offset, commits map[partitionID]kmsg.OffsetFetchResponseGroupTopicPartition) {
	resumed := 0
	for name, numbers := range offsets {
		for number := range numbers {
			id := partitionID{name, number}
			saved, ok := c.topics[name].checkpoints[number]
			if !ok || !needsCheckpoint(commits[id].Offset, metadataOf(commits[id])) {
				continue
			}
			commits[id] = kmsg.OffsetFetchResponseGroupTopicPartition{Partition: number, Offset: saved.Offset, LeaderEpoch: -1, Metadata: &saved.Metadata}
			numbers[number] = kgo.NewOffset().At(saved.Offset)
			resumed++
		}
	}
	if resumed > 0 {
		c.reg.Logger.Info("group has no offsets: resumed from checkpoints", "partitions", resumed, "topic", c.checkpointTopic,
			"hint", "to handle records again, stop the group and run settle partitions replay")
	}
}

// noteCheckpoint queues the checkpoint of an accepted commit. A commit that only passes skipped records
// gets none, because checkpoints in RedriveTopic are such records. The caller holds mu.
func (c *consumer) noteCheckpoint(s *snapshot) {
	p := s.partition
	unused := p.holdsCopies && s.ledger.mark == 0
	if c.checkpointTopic == "" || unused || s.uncommitted == 0 && !s.refresh {
		return
	}
	c.pendingCheckpoints[p.partitionID] = &pendingCheckpoint{p, s.ledger}
	signal(c.checkpointDue)
}

var checkpointsTask = outage.Task{Name: "writing checkpoints", Effect: withoutCheckpoints}

// runCheckpoints writes checkpoints until the session ends. A rebalance and Close write the last ones.
func (c *consumer) runCheckpoints() {
	interval := checkpointInterval
	if c.checkpointTopic == c.source.RedriveTopic {
		interval = redriveCheckpointInterval
	}
	var writes outage.Check
	for {
		select {
		case <-c.checkpointDue:
		case <-c.ctx.Done():
			return
		}
		writes.Record(c.ctx, c.reg.Logger, checkpointsTask, c.writeCheckpoints(c.ctx))
		ctxtime.Sleep(c.ctx, interval)
	}
}

// writeLastCheckpoints writes the pending checkpoints before the session gives partitions up.
func (c *consumer) writeLastCheckpoints(ctx context.Context) {
	c.mu.Lock()
	pending := len(c.pendingCheckpoints)
	c.unlock()
	if pending == 0 {
		return
	}
	if err := c.writeCheckpoints(ctx); err != nil {
		c.reg.Logger.Warn("cannot write the last checkpoints", "error", err, "effect", withoutCheckpoints)
	}
}

// writeCheckpoints publishes the pending checkpoints. They stay pending unless they are confirmed.
func (c *consumer) writeCheckpoints(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.lookupTimeout())
	defer cancel()
	select {
	case c.checkpointTurn <- struct{}{}:
		defer func() { <-c.checkpointTurn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	c.mu.Lock()
	pending := maps.Clone(c.pendingCheckpoints)
	c.unlock()
	records, err := c.checkpointRecords(ctx, pending)
	if err == nil {
		err = cmp.Or(c.source.Broker.produce(ctx, records)...)
	}
	if err != nil {
		signal(c.checkpointDue)
		return err
	}
	c.mu.Lock()
	defer c.unlock()
	maps.DeleteFunc(c.pendingCheckpoints, func(id partitionID, p *pendingCheckpoint) bool { return pending[id] == p })
	return nil
}

// checkpointRecords returns the records for pending checkpoints.
//
// If the session has lost a partition, another member or an operator may have committed it since. The
// checkpoint of this session's older commit would undo that, so it copies the group's current commit.
func (c *consumer) checkpointRecords(ctx context.Context, pending map[partitionID]*pendingCheckpoint) (records []*kgo.Record, err error) {
	lost := make(map[partitionID]bool)
	c.mu.Lock()
	for id, p := range pending {
		if c.byID[id] != p.partition || c.lost != nil && c.lost != errSessionClosed {
			lost[id] = true
		}
	}
	c.unlock()
	var commits kadm.OffsetResponses
	if len(lost) > 0 {
		if commits, err = c.source.fetchCommits(ctx); err != nil {
			return nil, err
		}
	}
	for id, p := range pending {
		l := p.ledger
		if commit := commitOf(commits, id); lost[id] && !needsCheckpoint(commit.At, commit.Metadata) {
			l, _ = decodeLedger(commit.At, commit.Metadata)
		}
		records = append(records, c.topics[id.topic].checkpointRecord(c.checkpointTopic, id, l))
	}
	return records, nil
}

// checkpointRecord returns the checkpoint of a committed ledger. It is addressed to the empty group, so
// every consumer skips it.
func (t *topicInfo) checkpointRecord(topic string, id partitionID, l ledger) *kgo.Record {
	l.unclean = false // a running consumer always commits that, so it is no evidence of a crash
	metadata, _ := l.encode(time.Now().UnixMilli(), maxLedger)
	r := &kgo.Record{
		Topic: topic, Key: []byte(t.checkpointKey(id)),
		Value: fmt.Appendf(nil, `{"offset":%d,"metadata":%q}`, l.offset(), metadata),
	}
	addText(r, HeaderFor, targetOf("", topic))
	return r
}
