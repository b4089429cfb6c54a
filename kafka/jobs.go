package kafka

import (
	"fmt"
	"hash/crc32"
	"regexp"
)

// Jobs returns a subscription for [settle.JobOptions], with a RetryTopic, a RedriveTopic and
// CreateTopics. Long delays do not hold its committed offset back, and its retries bypass the
// topic, so other groups are not disturbed. You may change the result before its first use. To set
// OrderByKey or OrderByPartition, also clear RetryTopic.
//
// For the topic "orders" and the group "billing", the subscription creates "orders.billing.retry",
// "orders.billing.redrive", "orders.billing.checkpoints" and its dead-letter topic if they are missing.
// Options.DeadLetter defaults to "orders.billing.dead". Jobs does not connect; invalid arguments are
// reported when the runtime starts.
//
// Checkpoints are copies of the group's commits. The group resumes from them if Kafka deletes its offsets,
// by default after seven days without a consumer. If their topic cannot be created, read or written, or
// expires its records, they go to RedriveTopic. Without RedriveTopic, the start then fails.
//
// The topic must exist, or be created by [Subscription.Prepare]. The subscription is also the target of
// an enqueue or a schedule; see [Subscription.Publish].
func (b *Broker) Jobs(topic, group string) *Subscription {
	s := &Subscription{Broker: b, Topic: topic, Group: group, CreateTopics: true, fromJobs: true}
	s.RetryTopic = s.derivedTopic("retry")
	s.RedriveTopic = s.derivedTopic("redrive")
	return s
}

// DeadLetterName returns a name for the group's own dead-letter topic, to use as Options.DeadLetter.
// For the topic "orders" and the group "billing", it is "orders.billing.dead". With Topics it uses the
// first topic. A name that would be invalid or too long is adjusted, and gets a checksum.
func (s *Subscription) DeadLetterName() string { return s.derivedTopic("dead") }

// DefaultDeadLetter returns [Subscription.DeadLetterName] for a result of [Broker.Jobs], and otherwise "".
// It implements [settle.DefaultDeadLetterSource].
func (s *Subscription) DefaultDeadLetter() string {
	if !s.fromJobs {
		return ""
	}
	return s.DeadLetterName()
}

// maxDerivedPrefix leaves space in a topic name for a checksum, a purpose and removedSuffix.
const maxDerivedPrefix = 220

var invalidInTopic = regexp.MustCompile(`[^-.\w]`)

// derivedTopic returns the name of a topic that belongs to the subscription. These topics hold records,
// so the result must never change.
func (s *Subscription) derivedTopic(purpose string) string {
	wanted := s.Group
	if topics := s.sourceTopics(); len(topics) > 0 {
		wanted = topics[0] + "." + s.Group
	}
	name := invalidInTopic.ReplaceAllString(wanted, "-")
	name = name[:min(len(name), maxDerivedPrefix)]
	if name != wanted {
		name += fmt.Sprintf("-%08x", crc32.ChecksumIEEE([]byte(wanted)))
	}
	return name + "." + purpose
}
