package kafka

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file checks a subscription's topics and permissions before it joins its group. The client
// library would wait silently for a missing topic.

// defaultRetention is Kafka's default, which is assumed for a topic whose settings are not readable.
const defaultRetention = 7 * 24 * time.Hour

// topicInfo is a session's knowledge of one topic that it consumes, as of Open.
type topicInfo struct {
	id          [16]byte
	group       string
	partitions  int
	holdsCopies bool                        // it is the subscription's RetryTopic or RedriveTopic
	ends        map[int32]kadm.ListedOffset // where the partitions start, if FromNow applies to the topic
	checkpoints map[int32]checkpoint        // read only if a partition had no commit

	retention   int64 // milliseconds; negative means no limit
	sizeLimited bool  // retention.bytes is set
	minInSync   int64 // min.insync.replicas
	maxBytes    int64 // max.message.bytes
	compacted   bool
	warned      bool // that a waiting record could be deleted; guarded by consumer.mu
}

// recordIDPrefix returns the start of the IDs that a partition gives to records without one. The topic ID
// distinguishes a topic from an earlier one with the same name.
func (t *topicInfo) recordIDPrefix(p partitionID) string {
	name := p.topic
	if t.id != [16]byte{} {
		name = base64.RawURLEncoding.EncodeToString(t.id[:])
	}
	return fmt.Sprintf("%s:%d:", name, p.number)
}

// retryWhileMissing repeats try for a few seconds while it reports a missing topic. Brokers learn of a
// new topic some time after its creation was confirmed.
func retryWhileMissing(ctx context.Context, try func() error) error {
	const patience = 5 * time.Second
	const interval = 200 * time.Millisecond
	err := try()
	deadline := time.Now().Add(patience)
	for errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID) {
		if time.Now().After(deadline) || !ctxtime.Sleep(ctx, interval) {
			break
		}
		if next := try(); next == nil || ctx.Err() == nil { // an interruption must not hide the cause
			err = next
		}
	}
	return err
}

// permissions returns the operations that the subscription needs on the topic.
func (use topicUse) permissions() (needs []kmsg.ACLOperation) {
	if use.consumed {
		needs = append(needs, kmsg.ACLOperationRead)
	}
	if use.copies {
		needs = append(needs, kmsg.ACLOperationWrite)
	}
	return needs
}

// describeUse is describeTopic for a topic of the subscription. If a topic that settle writes to may be
// missing, the error has the command that creates it with safe settings.
func (s *Subscription) describeUse(ctx context.Context, use topicUse) (*kmsg.MetadataResponseTopic, error) {
	metadata, err := s.Broker.describeTopic(ctx, s.Name(), use.setting, use.name, use.permissions()...)
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && use.copies {
		switch {
		case errors.Is(err, kerr.UnknownTopicOrPartition):
			config.Fix = "create it with " + use.createCommand()
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			config.Fix += "; to create it, run " + use.createCommand()
		}
	}
	return metadata, err
}

// inspect returns the topics to consume by name, or a ConfigError if a topic or a permission is missing.
func (s *Subscription) inspect(ctx context.Context, r settle.Registration) (map[string]*topicInfo, error) {
	topics := make(map[string]*topicInfo)
	admin := kadm.NewClient(s.Broker.client)
	for _, use := range s.topicUses(r.DeadLetter) {
		metadata, err := s.describeUse(ctx, use)
		if err != nil {
			return nil, err
		}
		t := &topicInfo{
			id: metadata.TopicID, group: s.Group, partitions: len(metadata.Partitions),
			holdsCopies: use.copies, retention: defaultRetention.Milliseconds(),
		}
		if err := t.readSettings(ctx, admin, use.name); err != nil && use.copies && ctx.Err() == nil {
			s.Broker.warnUnchecked(r.Logger, use.name, "compaction would erase all but the latest copy of each key", err)
		}
		if use.copies && t.compacted {
			return nil, s.invalid(use.setting, fmt.Sprintf("topic %q is compacted, so a copy would erase earlier copies with its key", use.name),
				"set its cleanup.policy to delete")
		}
		if s.FromNow && !use.copies {
			ends, err := listed(admin.ListCommittedOffsets(ctx, use.name)) // before any open transaction
			if err != nil {
				return nil, s.groupError(err)
			}
			t.ends = ends[use.name]
		}
		if use.consumed {
			topics[use.name] = t
		}
	}
	s.checkRedrivePartitions(topics, r)
	return topics, s.checkGroup(ctx)
}

var errNoCleanupPolicy = errors.New("the broker did not report cleanup.policy")

// readSettings reads the limits and the cleanup policy of a topic. That needs the DescribeConfigs
// permission, which is optional. An error means that the cleanup policy is unknown.
func (t *topicInfo) readSettings(ctx context.Context, admin *kadm.Client, name string) error {
	described, err := admin.DescribeTopicConfigs(ctx, name)
	if err != nil {
		return err
	}
	topic, err := described.On(name, nil)
	if err := cmp.Or(err, topic.Err); err != nil {
		return err
	}
	var policy string
	for _, setting := range topic.Configs {
		switch value := setting.MaybeValue(); setting.Key {
		case "retention.ms":
			t.retention, _ = strconv.ParseInt(value, 10, 64)
		case "retention.bytes":
			t.sizeLimited = !strings.HasPrefix(value, "-")
		case "min.insync.replicas":
			t.minInSync, _ = strconv.ParseInt(value, 10, 64)
		case "max.message.bytes":
			t.maxBytes, _ = strconv.ParseInt(value, 10, 64)
		case "cleanup.policy":
			policy = value
		}
	}
	if !slices.ContainsFunc(topic.Configs, func(c kadm.Config) bool { return c.Key == "cleanup.policy" }) {
		return errNoCleanupPolicy
	}
	t.compacted = strings.Contains(policy, "compact")
	if !strings.Contains(policy, "delete") {
		t.retention = -1
		t.sizeLimited = false
	}
	return nil
}

// checkKeepsRecords returns a ConfigError for setting if a topic is known to expire its records, which
// would have the given effect. A topic whose settings the client may not read passes.
func (b *Broker) checkKeepsRecords(ctx context.Context, source, setting, topic, effect string) error {
	var t topicInfo
	switch err := t.readSettings(ctx, kadm.NewClient(b.client), topic); {
	case err == nil && (t.retention >= 0 || t.sizeLimited):
		return &settle.ConfigError{
			Source: source, Setting: setting, Reason: fmt.Sprintf("topic %q expires its records, so %s", topic, effect),
			Fix: "compact it with kafka-configs.sh --alter --topic " + topic + " --add-config cleanup.policy=compact",
		}
	case err == nil, isDenial(err):
		return nil
	default:
		return b.connectionError(source, fmt.Errorf("cannot read the settings of topic %q: %w", topic, err))
	}
}

// warnUnchecked logs that readSettings failed, and what compaction of the topic would do.
func (b *Broker) warnUnchecked(logger *slog.Logger, topic, risk string, err error) {
	logger.Warn("kafka: cannot check whether the topic is compacted", "topic", topic, "risk", risk, "error", b.redact(err),
		"hint", "grant the DescribeConfigs permission on the topic, or make sure that its cleanup.policy is delete")
}

// checkGroup checks that the broker has the group protocol, and lets this client use the group. It
// does not join, because that can take as long as a rebalance.
func (s *Subscription) checkGroup(ctx context.Context) error {
	if s.Protocol == ConsumerProtocol { // the client library would silently use the classic protocol
		versions, err := kmsg.NewPtrApiVersionsRequest().RequestWith(ctx, s.Broker.client)
		if err != nil {
			return s.groupError(err)
		}
		supported := false
		for _, api := range versions.ApiKeys {
			supported = supported || api.ApiKey == kmsg.ConsumerGroupHeartbeat.Int16() && api.MaxVersion >= 1
		}
		if !supported {
			return s.invalid("Protocol", "the broker does not support ConsumerProtocol", "use ClassicProtocol, or upgrade to Kafka 4")
		}
	}
	heartbeat := kmsg.NewPtrHeartbeatRequest() // of no member; the broker checks the permission first
	heartbeat.Group = s.Group
	heartbeat.Generation = -1
	response, err := heartbeat.RequestWith(ctx, s.Broker.client)
	if err == nil && response.ErrorCode == kerr.GroupAuthorizationFailed.Code {
		err = kerr.GroupAuthorizationFailed
	}
	return s.groupError(err)
}

// groupError adds the source to an error of the group or its coordinator. It returns a ConfigError if
// a setting or a permission is at fault, and nil for nil.
func (s *Subscription) groupError(err error) error {
	config := &settle.ConfigError{Source: s.Name(), Setting: hook.SettingGroup, Err: err}
	switch {
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		config.Reason = "the permission to use the group is missing"
		config.Fix = "grant it with kafka-acls.sh --add --allow-principal User:NAME --operation READ --group " + s.Group
	case errors.Is(err, kerr.InconsistentGroupProtocol):
		config.Reason = "the group has members that do not use the cooperative-sticky assignor"
		config.Fix = "stop those consumers first, or use another group"
		config.Transient = true
	case errors.Is(err, kerr.GroupMaxSizeReached):
		config.Reason = "the group is full"
		config.Fix = "run fewer consumers, or raise the broker's group.max.size"
		config.Transient = true
	case errors.Is(err, kerr.InvalidSessionTimeout):
		config.Setting = "SessionTimeout"
		config.Reason = fmt.Sprintf("the broker rejects %v", s.sessionTimeout())
		config.Fix = "use a value between its group.min.session.timeout.ms and group.max.session.timeout.ms"
	default:
		return s.Broker.connectionError(s.Name(), err)
	}
	return config
}

// listed returns the first error of a request for offsets, including that of any partition.
func listed(offsets kadm.ListedOffsets, err error) (kadm.ListedOffsets, error) {
	if err == nil {
		err = offsets.Error()
	}
	return offsets, err
}
