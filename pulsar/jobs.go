package pulsar

import (
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle"
)

// Jobs returns a Shared subscription for [settle.JobOptions], with DurableDelays and a RetryTopic. Its
// retries survive restarts, and bypass the topic, so other subscriptions are not
// disturbed. You may change the result before its first use.
//
// For the topic "orders" and the subscription "billing", the retry topic is "orders-billing-retry", and
// the default of Options.DeadLetter is "orders-billing-dead", in the same namespace. The broker creates
// them, unless automatic topic creation is disabled. Jobs does not connect; invalid arguments are
// reported when the runtime starts.
//
// The subscription is also the target of an enqueue or a schedule; see [Subscription.Prepare] and
// [Subscription.Publish].
func (b *Broker) Jobs(topic, subscription string) *Subscription {
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscription, DurableDelays: true, fromJobs: true}
	s.RetryTopic = s.derivedTopic("retry")
	return s
}

// DeadLetterName returns a name for the subscription's own dead-letter topic, to use as
// Options.DeadLetter. For the topic "orders" and the subscription "billing", it is
// "orders-billing-dead", in the same namespace. With Topics it uses the first topic, and with
// TopicPattern it is "billing-dead". If part of the name is not valid in a topic, that part is replaced
// and a checksum is added.
func (s *Subscription) DeadLetterName() string { return s.derivedTopic("dead") }

var _ settle.DefaultDeadLetterSource = (*Subscription)(nil)

// DefaultDeadLetter returns the default of Options.DeadLetter. That is [settle.NoDeadLetter] with
// Broadcast, and [Subscription.DeadLetterName] for the result of [Broker.Jobs], unless it consumes that
// topic. Any other subscription has no default.
func (s *Subscription) DefaultDeadLetter() string {
	switch {
	case s.Broadcast:
		return settle.NoDeadLetter
	case !s.fromJobs || s.consumes(s.DeadLetterName()):
		return ""
	}
	return s.DeadLetterName()
}

// consumes reports whether Topic, Topics or RetryTopic names a topic or one of its partitions.
func (s *Subscription) consumes(topic string) bool {
	want, _ := fullName(topic)
	return slices.ContainsFunc(append([]string{s.Topic, s.RetryTopic}, s.Topics...), func(consumed string) bool {
		name, _ := fullName(consumed)
		return name != "" && wholeTopic(name) == wholeTopic(want)
	})
}

// unsafeInTopic matches the characters of a subscription name that a derived topic does not keep.
var unsafeInTopic = regexp.MustCompile(`[^-=:.\w]`)

// derivedTopic returns the name of a topic that belongs to the subscription. These topics hold
// messages, so the result must never change.
func (s *Subscription) derivedTopic(purpose string) string {
	var namespace, prefix string
	if pattern, _ := parsePattern(s.TopicPattern); pattern != nil {
		namespace = pattern.namespace + "/"
	} else if topics := s.configuredTopics(); len(topics) > 0 {
		start := strings.LastIndexByte(topics[0], '/') + 1
		namespace = topics[0][:start]
		prefix = topics[0][start:] + "-"
	}
	wanted := prefix + s.SubscriptionName + "-"
	name := prefix + unsafeInTopic.ReplaceAllString(s.SubscriptionName, "_") + "-"
	name = strings.ReplaceAll(name, partitionMark, "-partition_")
	if name != wanted {
		name += fmt.Sprintf("%08x-", crc32.ChecksumIEEE([]byte(wanted)))
	}
	return namespace + name + purpose
}
