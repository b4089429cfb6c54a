package kafka

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/outage"
)

// This file lets a Jobs group resume after Kafka has deleted its offsets, which it does when a group
// stays empty. Workers copy their commits to a topic as checkpoints. A checkpoint follows its commit, so
// resuming from it can repeat records, but skips none. contributing/architecture.md describes the format.

const (
	checkpointInterval = 5 * time.Second
	// redriveCheckpointInterval applies to RedriveTopic, where no compaction removes old checkpoints.
	redriveCheckpointInterval = time.Minute
)

// checkpoint is the value of a checkpoint record.
type checkpoint struct {
	Offset   int64  `json:"offset"`
	Metadata string `json:"metadata"`
}

// checkpointKey includes the topic ID, so that a recreated topic does not inherit checkpoints.
func (t *topicInfo) checkpointKey(id partitionID) string {
	return fmt.Sprintf("%s:%x:%d", targetOf(t.group, id.topic), t.id, id.number)
}

// chooseCheckpointTopic returns the topic for the checkpoints of a session, or "" if there is none.
func (s *Subscription) chooseCheckpointTopic(ctx context.Context, logger *slog.Logger) (string, error) {
	if !s.fromJobs {
		return "", nil
	}
	own := topicUse{setting: "CreateTopics", name: s.derivedTopic("checkpoints"), consumed: true, copies: true, compacted: true}
	obstacle, err := s.provideOptionalTopic(ctx, logger, own)
	switch {
	case obstacle == nil:
		return own.name, err
	case s.RedriveTopic != "":
		logger.Info("kafka: checkpoints are stored in the redrive topic", "topic", s.RedriveTopic, "reason", obstacle.Reason, "hint", obstacle.Fix)
	default:
		logger.Warn("kafka: no topic for checkpoints", "reason", obstacle.Reason, "hint", obstacle.Fix,
			"effect", "finished records run again if the group's offsets expire")
	}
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
	s := c.source
	if s.RedriveTopic != "" && s.RedriveTopic != c.checkpointTopic {
		// It has checkpoints only from a time when their own topic was unusable, so it must not prevent a start.
		opening, cancel := context.WithTimeout(ctx, c.lookupTimeout())
		defer cancel()
		log, err := s.Broker.openReader(opening, s.Name(), s.RedriveTopic)
		if err == nil {
			err = c.loadCheckpoints(ctx, log, known)
		}
		if err != nil && ctx.Err() == nil {
			c.reg.Logger.Warn("cannot search the redrive topic for earlier checkpoints", "error", err)
		}
	}
	log, err := s.Broker.openReader(ctx, s.Name(), c.checkpointTopic)
	if err != nil {
		return err
	}
	return c.loadCheckpoints(ctx, log, known)
}

// loadCheckpoints stores the last checkpoint of each known key in log.
func (c *consumer) loadCheckpoints(ctx context.Context, log *topicReader, known map[string]partitionID) error {
	for {
		record, err := log.next(ctx, false)
		if record == nil {
			return err
		}
		var saved checkpoint
		if id, ok := known[string(record.Key)]; ok && json.Unmarshal(record.Value, &saved) == nil && saved.Offset >= 0 {
			c.topics[id.topic].checkpoints[id.number] = saved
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
	p.pendingCheckpoint = &s.ledger
	signal(c.checkpointDue)
}

var checkpointsTask = outage.Task{Name: "writing checkpoints", Effect: "finished records run again if the group's offsets expire"}

// runCheckpoints writes checkpoints until the session ends. Close writes the last ones.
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

// writeLastCheckpoints is writeCheckpoints for Close.
func (c *consumer) writeLastCheckpoints(ctx context.Context) {
	if err := c.writeCheckpoints(ctx); err != nil {
		c.reg.Logger.Warn("cannot write the last checkpoints", "error", err, "effect", checkpointsTask.Effect)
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
	pending := make(map[*partition]*ledger)
	c.mu.Lock()
	for _, p := range c.partitions {
		if p.pendingCheckpoint != nil {
			pending[p] = p.pendingCheckpoint
		}
	}
	c.unlock()
	var records []*kgo.Record
	for p, l := range pending {
		records = append(records, p.checkpointRecord(c.checkpointTopic, *l))
	}
	err := cmp.Or(c.source.Broker.produce(ctx, records)...)
	if err != nil {
		signal(c.checkpointDue)
		return err
	}
	c.mu.Lock()
	defer c.unlock()
	for p, l := range pending {
		if p.pendingCheckpoint == l {
			p.pendingCheckpoint = nil
		}
	}
	return nil
}

// checkpointRecord returns the checkpoint of a committed ledger. It is addressed to the empty group, so
// every consumer skips it.
func (p *partition) checkpointRecord(topic string, l ledger) *kgo.Record {
	l.unclean = false // a running consumer always commits that, so it is no evidence of a crash
	metadata, _ := l.encode(time.Now().UnixMilli(), maxLedger)
	r := &kgo.Record{
		Topic: topic, Key: []byte(p.checkpointKey(p.partitionID)),
		Value: fmt.Appendf(nil, `{"offset":%d,"metadata":%q}`, l.offset(), metadata),
	}
	addText(r, HeaderFor, targetOf("", topic))
	return r
}
