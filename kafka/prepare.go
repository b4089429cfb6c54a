package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// Prepare makes sure that the group receives everything that [Subscription.Publish] publishes from now
// on, even if no consumer has ever run. In an app, call the app's Prepare, which supplies the options
// and waits for an unavailable broker.
//
// With CreateTopics, Prepare creates a missing Topic, and the topics that a consumer would create. Topic
// gets the broker's default partition count and replication, and keeps records for 30 days. A user who
// only publishes needs only the Write permission on an existing Topic.
//
// With FromNow, Prepare commits the current end of each partition to which FromNow applies. That needs the
// Read permission on the group and the topic. The broker deletes these offsets unless a consumer starts
// within its offsets.retention.minutes, seven days by default.
//
// A [*settle.ConfigError] names the setting or permission to fix. After any other error, call it again.
func (s *Subscription) Prepare(ctx context.Context, o settle.Options) error {
	if err := s.checkEnqueue(); err != nil {
		return err
	}
	r := settle.Registration{MaxAttempts: o.MaxAttempts, Logger: s.Broker.logger}
	r.DeadLetter, r.NoDeadLetter = o.DeadLetterFor(s)
	if err := s.Check(r); err != nil {
		return err
	}
	if err := s.ensureTopic(ctx); err != nil {
		return err
	}
	if s.FromNow {
		if err := retryWhileMissing(ctx, func() error { return s.commitStart(ctx) }); err != nil {
			return err
		}
	}
	if !s.CreateTopics {
		return nil
	}
	err := retryWhileMissing(ctx, func() error { return s.createTopics(ctx, r) })
	if errors.Is(err, kerr.TopicAuthorizationFailed) { // a consumer's start fails if it lacks these topics
		r.Logger.Debug("kafka: retry and dead-letter topics left to the consumer", "error", err)
		return nil
	}
	return err
}

// ensureTopic waits until Topic exists. With CreateTopics it creates a missing one.
func (s *Subscription) ensureTopic(ctx context.Context) error {
	describe := func() error {
		_, err := s.Broker.describeTopic(ctx, s.Name(), hook.SettingTopic, s.Topic)
		return err
	}
	err := describe()
	if !errors.Is(err, kerr.UnknownTopicOrPartition) {
		return err
	}
	if s.CreateTopics {
		if err := s.createJobTopic(ctx); err != nil {
			return err
		}
	}
	return retryWhileMissing(ctx, describe)
}

// createJobTopic creates Topic, unless another process has just done so.
func (s *Subscription) createJobTopic(ctx context.Context) error {
	const brokerDefault = -1
	retention := strconv.FormatInt(copyRetention.Milliseconds(), 10)
	configs := map[string]*string{"cleanup.policy": new("delete"), "retention.ms": &retention, "retention.bytes": new("-1")}
	response, err := kadm.NewClient(s.Broker.client).CreateTopic(ctx, brokerDefault, brokerDefault, configs, s.Topic)
	s.Broker.noteCreation(s.Topic, err)
	switch {
	case err == nil:
		s.Broker.logger.Info("kafka: topic created", "topic", s.Topic, "partitions", response.NumPartitions, "retention_ms", retention)
		return nil
	case errors.Is(err, kerr.TopicAlreadyExists):
		return nil
	case !isDenial(err):
		return s.Broker.connectionError(s.Name(), fmt.Errorf("create topic %q: %w", s.Topic, err))
	}
	fix := fmt.Sprintf("create it with kafka-topics.sh --create --topic %s --config retention.ms=%s", s.Topic, retention)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		fix += ", or grant the Create permission on it"
	}
	return &settle.ConfigError{
		Source: s.Name(), Setting: hook.SettingTopic, Fix: fix, Err: err,
		Reason:    fmt.Sprintf("cannot create topic %q (%s)", s.Topic, cmp.Or(response.ErrMessage, "the broker rejected the request")),
		Transient: errors.Is(err, kerr.InvalidReplicationFactor), // a broker may be restarting
	}
}

// commitStart commits the end of each partition of Topic for which the group has no offset, unless settle
// has already started the topic.
//
// It reads the ends before the commits. Another process enqueues only after it has committed, so an end
// that was read before that commit cannot skip its jobs.
func (s *Subscription) commitStart(ctx context.Context) error {
	admin := kadm.NewClient(s.Broker.client)
	ends, err := listed(admin.ListCommittedOffsets(ctx, s.Topic)) // before any open transaction
	if err != nil {
		return s.startError(err)
	}
	if len(ends[s.Topic]) == 0 { // the broker that answered has not learned of the topic yet
		return s.startError(kerr.UnknownTopicOrPartition)
	}
	commits, err := admin.FetchOffsets(ctx, s.Group)
	if err = cmp.Or(err, commits.Error()); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return s.startError(err)
	}
	if hasStarted(commits, s.Topic) {
		return nil
	}
	var starts kadm.Offsets
	for number, end := range ends[s.Topic] {
		if commit, ok := commits.Lookup(s.Topic, number); !ok || commit.At < 0 {
			starts.Add(kadm.Offset{Topic: s.Topic, Partition: number, At: end.Offset, LeaderEpoch: -1, Metadata: preparedMark})
		}
	}
	if starts == nil {
		return nil
	}
	err = admin.CommitAllOffsets(ctx, s.Group, starts)
	if errors.Is(err, kerr.UnknownMemberID) { // the group has members, which start at an earlier end
		return nil
	}
	return s.startError(err)
}

// startError explains an error of commitStart, and returns nil for nil.
func (s *Subscription) startError(err error) error {
	if !errors.Is(err, kerr.TopicAuthorizationFailed) && !errors.Is(err, kerr.GroupAuthorizationFailed) {
		return s.groupError(err)
	}
	return &settle.ConfigError{
		Source: s.Name(), Setting: "FromNow", Reason: "the permission to store the group's start is missing", Err: err,
		Fix: "grant the Read permission on the group and the topic, or remove FromNow in all processes",
	}
}
