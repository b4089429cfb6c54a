package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// This file implements Subscription.CreateTopics.

const (
	copyRetention = 30 * 24 * time.Hour // of a new retry or redrive topic
	copyHeadroom  = 16 << 10            // bytes for the headers that a copy adds

	checkpointSegment = 24 * time.Hour // compaction leaves the newest segment alone
)

// topicShape is the part of a new topic's settings that comes from the source topics. A zero
// minInSync or maxBytes is unknown.
type topicShape struct {
	partitions, replicas int
	minInSync, maxBytes  int64
}

// provideTopic checks a topic and its permissions. With CreateTopics, it creates a missing one.
func (s *Subscription) provideTopic(ctx context.Context, logger *slog.Logger, use topicUse) error {
	describe := func() error {
		_, err := s.describeUse(ctx, use)
		return err
	}
	if err := describe(); !errors.Is(err, kerr.UnknownTopicOrPartition) || !s.CreateTopics {
		return err
	}
	shape, err := s.sourceShape(ctx, logger)
	if err != nil {
		return err
	}
	if err := s.createTopic(ctx, logger, use, shape); err != nil {
		return err
	}
	return retryWhileMissing(ctx, describe)
}

// createTopics creates the missing topics that take copies.
func (s *Subscription) createTopics(ctx context.Context, r settle.Registration) error {
	var missing []topicUse
	for _, use := range s.topicUses(r.DeadLetter) {
		if !use.copies {
			continue
		}
		_, err := s.describeUse(ctx, use)
		if errors.Is(err, kerr.UnknownTopicOrPartition) {
			missing = append(missing, use)
		} else if err != nil {
			return err
		}
	}
	if len(missing) == 0 {
		return nil
	}
	shape, err := s.sourceShape(ctx, r.Logger)
	if err != nil {
		return err
	}
	var errs []error
	for _, use := range missing {
		if use.name == s.RetryTopic {
			errs = append(errs, s.createRetryTopic(ctx, r.Logger, use, shape))
		} else {
			errs = append(errs, s.createTopic(ctx, r.Logger, use, shape))
		}
	}
	return errors.Join(errs...)
}

// createRetryTopic creates the retry topic with partitions for ranges of delays, if the cluster allows that many.
func (s *Subscription) createRetryTopic(ctx context.Context, logger *slog.Logger, use topicUse, shape topicShape) error {
	if !s.allowsRanges() {
		return s.createTopic(ctx, logger, use, shape)
	}
	ranged := shape
	ranged.partitions = rangedPartitions(shape.partitions)
	err := s.createTopic(ctx, logger, use, ranged)
	if !errors.Is(err, kerr.PolicyViolation) && !errors.Is(err, kerr.InvalidPartitions) {
		return err
	}
	logger.Warn("kafka: the retry topic gets no partitions for ranges of delays", "topic", use.name, "error", err)
	return s.createTopic(ctx, logger, use, shape)
}

// sourceShape returns the highest values among the source topics.
func (s *Subscription) sourceShape(ctx context.Context, logger *slog.Logger) (shape topicShape, err error) {
	for _, name := range s.sourceTopics() {
		metadata, err := s.Broker.describeTopic(ctx, s.Name(), hook.SettingTopic, name, kmsg.ACLOperationRead)
		if err != nil {
			return shape, err
		}
		shape.partitions = max(shape.partitions, len(metadata.Partitions))
		replicas := math.MaxInt16
		for _, p := range metadata.Partitions {
			replicas = min(replicas, len(p.Replicas)) // a partition that is being reassigned has extra replicas
		}
		shape.replicas = max(shape.replicas, replicas)

		var t topicInfo
		switch err := t.readSettings(ctx, kadm.NewClient(s.Broker.client), name); {
		case err == nil:
		case isDenial(err):
			logger.Warn("kafka: new topics get the broker's default limits", "source_topic", name, "error", s.Broker.redact(err),
				"hint", "give them the source topic's max.message.bytes and min.insync.replicas; reading those needs the DescribeConfigs permission")
		default:
			return shape, s.Broker.connectionError(s.Name(), err)
		}
		shape.minInSync = max(shape.minInSync, t.minInSync)
		shape.maxBytes = max(shape.maxBytes, t.maxBytes)
	}
	return shape, nil
}

// isPermanent reports whether the topic keeps its records indefinitely, as for dead letters and checkpoints.
func (use topicUse) isPermanent() bool { return !use.consumed || use.compacted }

// retention returns the retention.ms of a new topic.
func (use topicUse) retention() string {
	if use.isPermanent() {
		return "-1"
	}
	return strconv.FormatInt(copyRetention.Milliseconds(), 10)
}

// createCommand returns the command with which an operator creates the topic.
func (use topicUse) createCommand() string {
	command := fmt.Sprintf("kafka-topics.sh --create --topic %s --config retention.ms=%s", use.name, use.retention())
	if use.compacted {
		command += " --config cleanup.policy=compact"
	}
	return command
}

// noteCreation remembers a topic if err, the result of its creation, shows that it exists.
func (b *Broker) noteCreation(topic string, err error) {
	if err == nil || errors.Is(err, kerr.TopicAlreadyExists) {
		b.created.Store(topic, true)
	}
}

// createTopic creates one topic, unless another process has just done so.
func (s *Subscription) createTopic(ctx context.Context, logger *slog.Logger, use topicUse, shape topicShape) error {
	retention := use.retention()
	if use.isPermanent() {
		shape.partitions = 1
	}
	configs := map[string]*string{"cleanup.policy": new("delete"), "retention.ms": &retention, "retention.bytes": new("-1")}
	if use.compacted {
		configs["cleanup.policy"] = new("compact")
		configs["segment.ms"] = new(strconv.FormatInt(checkpointSegment.Milliseconds(), 10))
	}
	if shape.minInSync > 0 {
		configs["min.insync.replicas"] = new(strconv.FormatInt(shape.minInSync, 10))
	}
	if shape.maxBytes > 0 {
		configs["max.message.bytes"] = new(strconv.FormatInt(min(shape.maxBytes+copyHeadroom, math.MaxInt32), 10))
	}
	response, err := kadm.NewClient(s.Broker.client).CreateTopic(ctx, int32(shape.partitions), int16(shape.replicas), configs, use.name)
	s.Broker.noteCreation(use.name, err)
	switch {
	case err == nil:
		logger.Info("kafka: topic created", "topic", use.name, "partitions", shape.partitions, "retention_ms", retention)
		return nil
	case errors.Is(err, kerr.TopicAlreadyExists):
		return nil
	case !isDenial(err):
		return s.Broker.connectionError(s.Name(), fmt.Errorf("create topic %q: %w", use.name, err))
	}
	fix := fmt.Sprintf("create it with %s --partitions %d", use.createCommand(), shape.partitions)
	for _, name := range []string{"min.insync.replicas", "max.message.bytes"} {
		if value := configs[name]; value != nil {
			fix += fmt.Sprintf(" --config %s=%s", name, *value)
		}
	}
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		fix += ", or grant the Create permission on it"
	}
	return &settle.ConfigError{
		Source: s.Name(), Setting: use.setting, Fix: fix, Err: err,
		Reason:    fmt.Sprintf("cannot create topic %q (%s)", use.name, cmp.Or(response.ErrMessage, "the broker rejected the request")),
		Transient: errors.Is(err, kerr.InvalidReplicationFactor), // a broker may be restarting
	}
}
