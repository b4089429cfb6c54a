package pulsar

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// Type is a Pulsar subscription type.
type Type uint8

// The subscription types.
const (
	// Shared distributes messages over all consumers, in no particular order. The broker counts
	// attempts while at least one consumer is connected.
	Shared Type = iota
	// KeyShared is like Shared, but delivers all messages with the same key to one consumer, in
	// order. A retried message loses its position.
	KeyShared
	// Exclusive allows one consumer and rejects others. Messages arrive in order, except for
	// retries. Attempts are counted only with CountedCopies.
	Exclusive
	// Failover has one active consumer per topic or partition, and others on standby. Order and
	// attempts are as for Exclusive. See also [Subscription].SingleActive.
	Failover
)

// String returns the name of the constant, such as "KeyShared".
func (t Type) String() string {
	switch t {
	case Shared:
		return "Shared"
	case KeyShared:
		return "KeyShared"
	case Exclusive:
		return "Exclusive"
	case Failover:
		return "Failover"
	}
	return fmt.Sprintf("Type(%d)", uint8(t))
}

// native returns the client library's constant for t.
func (t Type) native() client.SubscriptionType {
	return map[Type]client.SubscriptionType{
		Shared: client.Shared, KeyShared: client.KeyShared, Exclusive: client.Exclusive, Failover: client.Failover,
	}[t]
}

// countsRedeliveries reports whether the broker counts redeliveries on this type.
func (t Type) countsRedeliveries() bool { return t == Shared || t == KeyShared }

// delaysDelivery reports whether the broker obeys delivery times on this type.
func (t Type) delaysDelivery() bool { return t == Shared || t == KeyShared }

const (
	defaultRetryDelay = 30 * time.Millisecond
	minRetryDelay     = 10 * time.Millisecond
	maxRetryDelay     = time.Second
	minAckTimeout     = time.Second
	defaultMaxHeld    = 10_000
	defaultChunkWait  = time.Hour
	maxQueue          = 1000 // limits the default ReceiverQueue; also the library's default
	maxSlots          = 1_000_000
)

// Subscription is a [settle.Source] that consumes one or more topics. The subscription is created
// on the broker if it does not exist. Set the fields before the first use, and do not copy it
// afterwards.
//
// Options.DeadLetter names the dead-letter topic; see [Subscription.DefaultDeadLetter] for its default.
// Options.MaxAttempts needs such a topic or [settle.NoDeadLetter]. On Exclusive and Failover
// subscriptions it also needs CountedCopies.
type Subscription struct {
	// Broker is required.
	Broker *Broker
	// Topic is the topic to consume, partitioned or not. Write "name" for public/default, or
	// "tenant/namespace/name" with an optional "persistent://" prefix. Set exactly one of Topic,
	// Topics and TopicPattern.
	Topic string
	// Topics lists several topics to consume.
	Topics []string
	// TopicPattern consumes every topic whose name matches a regular expression, including topics
	// created later. Write "orders-.*" for public/default, or "tenant/namespace/orders-.*" with an
	// optional "persistent://" prefix. The expression uses the syntax of package regexp and must match
	// the whole name, without a partition suffix. The subscription's dead-letter topic, retry topic and
	// crash log never match, and neither do Pulsar's system topics. The role needs the consume permission
	// on the namespace.
	TopicPattern string
	// DiscoveryInterval is how often TopicPattern is checked for new topics. A new topic is consumed
	// from its oldest message. The default is 10 s and the minimum is 100 ms.
	DiscoveryInterval time.Duration
	// SubscriptionName is the name of the subscription on the broker. It is required.
	SubscriptionName string
	// ControlName is the name of shared pauses and limits. The default is derived from the topics and
	// SubscriptionName, so it changes when a topic is added; see [settle.Place.ControlName].
	ControlName string
	// Type is the subscription type, which all its consumers must share. The default is Shared.
	Type Type
	// FromNow starts a new subscription at the end of the topic. By default it starts with the
	// oldest retained message. It has no effect on an existing subscription.
	FromNow bool
	// Broadcast delivers every message to every instance of the service. Each session gets its own
	// non-durable subscription, named SubscriptionName plus a random suffix, which the broker deletes
	// when the session ends. It receives only messages published while it is connected: a stop, a
	// pause or a lost connection discards its backlog. The topic needs a retention policy, or the
	// broker can delete the backlog of a slow instance. It cannot be combined with CountedCopies,
	// DurableDelays or RetryTopic.
	//
	// While its prefetch is full, an instance polls the topic's last message id, at most once a
	// second. It warns if such a message never arrives. A gap that opens and closes between two polls
	// is not detected, and a message that is delayed with DeliverAt or expires can cause a false
	// warning.
	Broadcast bool
	// SingleActive keeps all partitions of a Failover subscription on the consumer that subscribed
	// first, so handlers in two processes never overlap during a rolling deploy. By default the broker
	// spreads partitions over the consumers and moves them whenever one joins or leaves. A
	// non-partitioned topic always stays with the first consumer.
	SingleActive bool

	// AckTimeout redelivers a message whose handler has not finished this long after the message
	// arrived, and counts a failed attempt. It is similar to a visibility timeout. Time spent
	// waiting for a lane or for a batch to fill counts. Time spent in a RetryAfter delay or waiting
	// for the broker does not. Setting it limits the prefetch to the number of messages that the
	// workers can run.
	//
	// The default, 0, means no timeout. Otherwise it must be at least 1 s, and more than
	// Options.BatchWait plus Options.Timeout.
	AckTimeout time.Duration
	// RetryDelay is the minimum time between a failure and the redelivery, which can be up to a
	// third later. The default is 30 ms and the range is 10 ms to 1 s. The client library polls
	// three times per delay for each partition, so raise it for dozens of partitions.
	RetryDelay time.Duration
	// CountedCopies makes attempt counts durable. Each retry publishes a copy that carries the
	// count to the end of the same topic, then acknowledges the original. The count survives
	// restarts, and MaxAttempts works on Exclusive and Failover. A snooze also publishes a copy,
	// which carries Delivery.Snoozes.
	//
	// Other subscriptions of the topic receive the copies too. This package skips them, but other
	// clients see duplicates. With a TableView, the copy would become the latest value of its key, and
	// a compacted topic fails the start for that reason. Set RetryTopic to avoid all this.
	CountedCopies bool
	// DurableDelays stores retry delays and snoozes in the broker, as counted copies with a delivery
	// time. Delays and attempt counts then survive restarts, and waiting messages use no memory in
	// this process. Set it with [settle.JobOptions]. By default a message waits in this process, and
	// a restart ends its delay.
	//
	// It implies CountedCopies, whose limits apply, and requires Shared or KeyShared. The topic's
	// message TTL and backlog quota must allow for the longest delay.
	DurableDelays bool
	// RetryTopic names a topic that takes this subscription's retries, snoozes and redriven dead
	// letters, so that other subscriptions of the consumed topics never receive them. The subscription
	// consumes it too, and Depth includes it. It implies CountedCopies; set DurableDelays to store
	// delays there as well.
	//
	// The topic belongs to this subscription alone. The role needs the produce and consume permissions on
	// it. The broker assigns the keys and partitions of each topic separately, so a retry can run in
	// another process than newer messages with its key.
	RetryTopic string

	// DeadLetterSubscription names the subscription that is created on the dead-letter topic, so
	// that the topic retains its messages. The default is SubscriptionName.
	DeadLetterSubscription string
	// NoDeadLetterSubscription skips creating that subscription. The dead-letter topic then needs
	// another subscription or a retention policy, or dead letters are lost.
	NoDeadLetterSubscription bool

	// MaxHeld is how many messages can wait for a RetryAfter or a Snooze in this process before
	// they start to use up the prefetch. The default is 10,000. Keep it below the broker's
	// maxUnackedMessagesPerConsumer, 50,000 by default. With DurableDelays, a message normally waits
	// here only for the last second of its delay. So does a message that was published with a delay,
	// except on Exclusive and Failover, where it waits here for the whole delay.
	MaxHeld int
	// ReceiverQueue is how many messages the client library prefetches from each partition, in
	// addition to Options.Prefetch. Other consumers cannot receive those messages. The default is
	// Options.Prefetch, up to 1000. The partitions also share a buffer of Options.Prefetch, up to 512.
	ReceiverQueue int
	// ChunkWait is how long the client library waits for the missing chunks of a message before it
	// acknowledges and discards the chunks it has. Each chunked message keeps a goroutine alive for
	// this long. The default is 1 h.
	ChunkWait time.Duration
	// ConsumerName is the prefix of the consumer's name in the broker's statistics; a random suffix
	// is appended. On partitioned topics, a Failover subscription assigns partitions to consumers
	// in name order. It does not choose the active consumer on non-partitioned topics or with
	// SingleActive.
	ConsumerName string

	fromJobs bool // Broker.Jobs created it

	// opened holds the dead-letter topic ("" for none) of each registration that has had a session.
	// For those registrations, a missing resource may come back.
	opened sync.Map
	// retriesSubscribed is like opened, for the subscription on the retry topic.
	retriesSubscribed sync.Map
	// startInterrupted is like opened, for a start that met a passing fault of a side topic.
	startInterrupted sync.Map
	// deleted holds the topics that were reported as deleted, until a session opens again.
	deleted sync.Map
}

var _ settle.ServerSource = (*Subscription)(nil)

// Name returns the name of the source in logs and errors.
func (s *Subscription) Name() string {
	return fmt.Sprintf(subscriptionPrefix+"%q on %q", s.SubscriptionName, strings.Join(s.configuredTopics(), ", "))
}

// Place returns the topics and the subscription name, for metric labels.
func (s *Subscription) Place() settle.Place {
	return settle.Place{
		Broker: system, Queue: strings.Join(s.configuredTopics(), ","), Subscription: s.SubscriptionName, Control: s.ControlName, Broadcast: s.Broadcast,
	}
}

// Server returns the first host of the broker's URL, for telemetry. It implements
// [settle.ServerSource].
func (s *Subscription) Server() settle.Server { return s.Broker.server() }

const subscriptionPrefix = "pulsar: subscription "

func (s *Subscription) configuredTopics() []string {
	if s.TopicPattern != "" {
		return []string{s.TopicPattern}
	}
	if s.Topic != "" {
		return append([]string{s.Topic}, s.Topics...)
	}
	return s.Topics
}

// Check validates the settings without connecting. It implements [settle.Source].
func (s *Subscription) Check(r settle.Registration) error {
	return (&settings{Subscription: s, reg: r}).check()
}

// Open subscribes and returns the consumer. It implements [settle.Source] and is called by the
// runtime.
func (s *Subscription) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	set := &settings{Subscription: s, reg: r}
	if err := set.check(); err != nil {
		return nil, err
	}
	return set.open(ctx)
}

// settings combines a Subscription with one registration. Each Open call creates its own.
type settings struct {
	*Subscription
	reg        settle.Registration
	topics     []string      // full names; with a pattern, those that matched when the session opened
	pattern    *topicPattern // nil without TopicPattern
	deadLetter string        // the full name; may be empty
	retryTopic string        // the full name; may be empty
	browsing   *browsing     // nil unless the session belongs to a walk
}

// openedBefore reports whether the registration has had a session.
func (s *settings) openedBefore() bool {
	_, seen := s.opened.Load(s.deadLetter)
	return seen
}

func (s *settings) invalid(setting, reason, fix string) error {
	return &settle.ConfigError{Source: s.Name(), Setting: setting, Reason: reason, Fix: fix}
}

// check fills in the derived fields. It returns a ConfigError for settings that are invalid on any
// broker.
func (s *settings) check() error {
	switch {
	case s.Broker == nil || s.Broker.clientLog == nil:
		return s.invalid("Broker", "it is nil", "set it to the result of pulsar.New")
	case s.SubscriptionName == "":
		return s.invalid("SubscriptionName", "it is empty", "set it to the name of the subscription")
	case s.Type > Failover:
		return s.invalid("Type", s.Type.String()+" is not a subscription type", "use Shared, KeyShared, Exclusive or Failover")
	case s.Topic != "" && len(s.Topics) > 0:
		return s.invalid("Topics", "Topic is also set", "set only one of Topic, Topics and TopicPattern")
	case s.TopicPattern != "" && (s.Topic != "" || len(s.Topics) > 0):
		return s.invalid("TopicPattern", "Topic or Topics is also set", "set only one of Topic, Topics and TopicPattern")
	case len(s.configuredTopics()) == 0:
		return s.invalid(hook.SettingTopic, "it is empty", "set Topic, Topics or TopicPattern")
	case s.DiscoveryInterval != 0 && s.TopicPattern == "":
		return s.invalid("DiscoveryInterval", "it has no effect without TopicPattern", "set TopicPattern, or remove DiscoveryInterval")
	case s.DiscoveryInterval != 0 && s.DiscoveryInterval < minDiscoveryInterval:
		return s.invalid("DiscoveryInterval", fmt.Sprintf("%v is too short", s.DiscoveryInterval),
			fmt.Sprintf("use at least %v, or zero for %v", minDiscoveryInterval, defaultDiscoveryInterval))
	case s.SingleActive && s.Type != Failover:
		return s.invalid("SingleActive", "it has no effect on a "+s.Type.String()+" subscription", "set Type to Failover, or remove SingleActive")
	case s.Broadcast && s.copySetting() != "":
		return s.invalid(s.copySetting(), "with Broadcast, every instance would receive each retry", "remove "+s.copySetting())
	case s.DurableDelays && !s.Type.delaysDelivery():
		return s.invalid("DurableDelays", "the broker ignores delivery times on "+s.Type.String()+" subscriptions", "use Shared or KeyShared, or remove DurableDelays")
	case s.reg.MaxCrashes > 0 && s.Broadcast:
		return s.invalid(hook.SettingMaxCrashes, "with Broadcast, a message is not redelivered after a crash", "remove MaxCrashes")
	case s.reg.MaxCrashes > 0 && s.Type != Shared && s.Type != KeyShared:
		return s.invalid(hook.SettingMaxCrashes, "crashes are not counted on "+s.Type.String()+" subscriptions", "use Shared or KeyShared, or remove MaxCrashes")
	}
	if err := s.checkTopics(); err != nil {
		return err
	}
	if err := s.checkRetryTopic(); err != nil {
		return err
	}
	for _, n := range []struct {
		name  string
		value int64
	}{
		{"AckTimeout", int64(s.AckTimeout)},
		{"RetryDelay", int64(s.RetryDelay)},
		{"MaxHeld", int64(s.MaxHeld)},
		{"ReceiverQueue", int64(s.ReceiverQueue)},
		{"ChunkWait", int64(s.ChunkWait)},
	} {
		if n.value < 0 {
			return s.invalid(n.name, fmt.Sprintf("%d is negative", n.value), "use zero for the default, or a positive value")
		}
	}
	switch {
	case s.ReceiverQueue > maxSlots:
		return s.invalid("ReceiverQueue", fmt.Sprintf("%d is too large: the client library preallocates that many slots", s.ReceiverQueue), fmt.Sprintf("use at most %d", maxSlots))
	case s.RetryDelay > 0 && s.RetryDelay < minRetryDelay:
		return s.invalid("RetryDelay", fmt.Sprintf("%v is too short: the client library polls three times per delay and would keep a CPU busy", s.RetryDelay),
			fmt.Sprintf("use at least %v, or zero for %v", minRetryDelay, defaultRetryDelay))
	case s.RetryDelay > maxRetryDelay:
		return s.invalid("RetryDelay", fmt.Sprintf("%v is too long: every shutdown waits for it", s.RetryDelay),
			fmt.Sprintf("use at most %v, and return RetryAfter from the handler for longer delays", maxRetryDelay))
	case s.AckTimeout > 0 && s.AckTimeout < minAckTimeout:
		return s.invalid("AckTimeout", fmt.Sprintf("%v is too short: messages would time out before they are handled", s.AckTimeout),
			fmt.Sprintf("use at least %v, or zero for none", minAckTimeout))
	case s.AckTimeout > 0 && s.AckTimeout <= 2*s.retryDelay():
		return s.invalid("AckTimeout", fmt.Sprintf("%v is too short for RetryDelay %v: a message would time out again before it is redelivered", s.AckTimeout, s.retryDelay()),
			"make AckTimeout more than twice RetryDelay")
	case s.AckTimeout > 0 && s.reg.Timeout >= s.AckTimeout:
		return s.invalid("Timeout", fmt.Sprintf("%v is not below AckTimeout %v: a message would be redelivered while its handler still runs", s.reg.Timeout, s.AckTimeout),
			"make Timeout shorter than AckTimeout")
	case s.AckTimeout > 0 && s.reg.JobTimeout >= s.AckTimeout:
		return s.invalid("job.Timeout", fmt.Sprintf("%v is not below AckTimeout %v: a message would be redelivered while its handler still runs", s.reg.JobTimeout, s.AckTimeout),
			"make it shorter than AckTimeout")
	case s.AckTimeout > 0 && s.reg.BatchWait >= s.AckTimeout-s.reg.Timeout:
		return s.invalid("BatchWait", fmt.Sprintf("%v plus Timeout %v is not below AckTimeout %v: a batch would be redelivered while its handler still runs", s.reg.BatchWait, s.reg.Timeout, s.AckTimeout),
			"make BatchWait and Timeout together shorter than AckTimeout")
	}
	return s.checkDeadLetter()
}

func (s *settings) checkTopics() error {
	if s.TopicPattern != "" {
		var reason string
		if s.pattern, reason = parsePattern(s.TopicPattern); reason != "" {
			return s.invalid("TopicPattern", fmt.Sprintf("invalid pattern %q: %s", s.TopicPattern, reason), `use the form "tenant/namespace/orders-.*"`)
		}
		return nil
	}
	for _, topic := range s.configuredTopics() {
		name, reason := fullName(topic)
		if reason != "" {
			return s.invalid(hook.SettingTopic, fmt.Sprintf("invalid topic %q: %s", topic, reason), `use the form "persistent://tenant/namespace/name"`)
		}
		if slices.Contains(s.topics, name) {
			return s.invalid("Topics", fmt.Sprintf("%q is listed twice", topic), "remove the duplicate")
		}
		s.topics = append(s.topics, name)
	}
	return nil
}

// checkRetryTopic validates RetryTopic.
func (s *settings) checkRetryTopic() error {
	if s.RetryTopic == "" {
		return nil
	}
	name, reason := fullName(s.RetryTopic)
	switch {
	case reason != "":
		return s.invalid("RetryTopic", fmt.Sprintf("invalid topic %q: %s", s.RetryTopic, reason), `use the form "persistent://tenant/namespace/name"`)
	case partitionOf(name) >= 0:
		return s.invalid("RetryTopic", fmt.Sprintf("%q is a partition", s.RetryTopic), "name the whole topic")
	case slices.ContainsFunc(s.topics, func(topic string) bool { return wholeTopic(topic) == name }):
		return s.invalid("RetryTopic", fmt.Sprintf("the subscription already consumes topic %q", s.RetryTopic), "use another topic")
	}
	s.retryTopic = name
	return nil
}

// checkDeadLetter validates MaxAttempts and DeadLetter.
func (s *settings) checkDeadLetter() error {
	attempts := s.reg.MaxAttempts
	dead := s.reg.DeadLetter
	switch {
	case attempts > 0 && dead == "" && !s.reg.NoDeadLetter:
		return s.invalid("DeadLetter", fmt.Sprintf("MaxAttempts is %d but no dead-letter topic is set", attempts),
			"set DeadLetter to a topic or to settle.NoDeadLetter, or remove MaxAttempts")
	case attempts > 0 && !s.countsAttempts():
		return s.invalid("MaxAttempts", "the broker does not count redeliveries on "+s.Type.String()+" subscriptions",
			"set CountedCopies, use Shared or KeyShared, or remove MaxAttempts")
	case dead == "":
		return nil
	}
	name, reason := fullName(dead)
	if reason != "" {
		return s.invalid("DeadLetter", "invalid topic "+strconv.Quote(dead)+": "+reason, `use the form "persistent://tenant/namespace/name"`)
	}
	if s.consumes(name) {
		return s.invalid("DeadLetter", "the subscription consumes this topic, so dead letters would loop indefinitely", "use another topic")
	}
	s.deadLetter = name
	return nil
}

// countsAttempts reports whether the number of an attempt is known.
func (s *settings) countsAttempts() bool { return s.Type.countsRedeliveries() || s.copiesRetries() }

// copyTopic returns the destination of a retry copy without RetryTopic. That is the topic as
// configured, so a subscription to a single partition keeps its copies on that partition.
func (s *settings) copyTopic(topic string) string {
	if slices.Contains(s.topics, topic) {
		return topic
	}
	return wholeTopic(topic)
}

// copiesRetries reports whether retries and snoozes publish counted copies.
func (s *settings) copiesRetries() bool { return s.copySetting() != "" }

// copySetting returns the name of a setting that publishes counted copies, or "".
func (s *settings) copySetting() string {
	switch {
	case s.RetryTopic != "":
		return "RetryTopic"
	case s.CountedCopies:
		return "CountedCopies"
	case s.DurableDelays:
		return "DurableDelays"
	}
	return ""
}

// needsCopies reports whether any verdict can need a copy.
func (s *settings) needsCopies() bool { return s.deadLetter != "" || s.copiesRetries() }

// receiverQueue returns the size of the library's prefetch. On KeyShared it is at least 2, because
// with 1 a Pulsar 3.0 broker stops delivering after some retries.
func (s *settings) receiverQueue() int {
	n := cmp.Or(s.ReceiverQueue, min(s.reg.Prefetch, maxQueue))
	if s.Type == KeyShared {
		n = max(n, 2)
	}
	return n
}

func (s *settings) retryDelay() time.Duration { return cmp.Or(s.RetryDelay, defaultRetryDelay) }

func (s *settings) traits() settle.Traits {
	t := settle.Traits{
		Delay:          settle.DelayInProcess,
		MaxHeld:        cmp.Or(s.MaxHeld, defaultMaxHeld),
		AttemptUnknown: !s.countsAttempts(),
		LongHolds:      s.copiesRetries(),
		Snoozes:        true,
		Sequential:     s.Type != Shared,
		UntilClose:     true, // the library cannot pause
	}
	if s.DurableDelays {
		t.Delay = settle.DelayBySource
	}
	if s.AckTimeout > 0 {
		t.Prefetch = s.reg.Workers * s.reg.Batch // the timeout starts on arrival, so no message may wait for a worker
	}
	if s.needsCopies() {
		t.Settlers = 2 // one can wait for a copy while the other sends acks
	}
	return t
}
