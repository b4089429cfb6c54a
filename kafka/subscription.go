package kafka

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// Protocol is a consumer group protocol.
type Protocol uint8

// The group protocols. A subscription has the same guarantees with both.
const (
	// ClassicProtocol uses the cooperative-sticky assignor, and works with every supported broker.
	ClassicProtocol Protocol = iota
	// ConsumerProtocol lets the broker assign partitions (KIP-848). It needs Kafka 4.0, and franz-go
	// recommends it from 4.3. A subscription to one topic with a RetryTopic or a RedriveTopic asks for
	// the broker's range assignor, which spreads each topic evenly.
	ConsumerProtocol
)

const (
	defaultLongDelay        = time.Minute
	defaultCommitInterval   = 100 * time.Millisecond
	defaultMaxWaitingBytes  = 64 << 20
	defaultMaxUncommitted   = 10_000
	defaultSessionTimeout   = 45 * time.Second
	defaultRebalanceTimeout = time.Minute
	minGroupTimeout         = time.Second
	maxGroupTimeout         = 24 * time.Hour
)

// Subscription is a [settle.Source] that consumes topics as a member of a consumer group. Set the
// fields before the first use.
//
// Records are settled individually and in any order. Each commit holds the offset of the partition's
// oldest unfinished record, and a ledger of the unfinished records with their attempts and delays. So
// attempts and delays survive restarts, but a waiting record holds the committed offset back, and lag
// monitors overstate the backlog. Use [Subscription.Depth] instead, or set RetryTopic.
//
// Options.DeadLetter names the dead-letter topic, which must exist unless CreateTopics is set. Without
// it, Options.MaxAttempts fails the start. A record that the handler dead-letters then goes to
// [Subscription.DeadLetterName] with CreateTopics, and otherwise stays in the ledger. Set
// [settle.NoDeadLetter] to drop such records.
type Subscription struct {
	// Broker is required.
	Broker *Broker
	// Topic is the topic to consume. Set exactly one of Topic and Topics.
	Topic string
	// Topics lists several topics to consume.
	Topics []string
	// Group is the ID of the consumer group. It is required.
	Group string
	// ControlName is the name of shared pauses and limits. The default is derived from the topics and
	// Group, so it changes when a topic is added; see [settle.Place.ControlName].
	ControlName string
	// FromNow starts a new group at the end of each partition. By default it starts with the oldest
	// record. It applies to the partitions that exist when settle first consumes or prepares a topic in
	// this group, and that have no committed offset. A partition that is added later starts with its oldest
	// record. If a transaction is open on a partition, the group starts with that transaction's first record.
	FromNow bool
	// OrderByKey handles the records with the same key one at a time and in the order of their
	// partition, also across retries, delays, restarts and rebalances. A record that waits blocks the
	// later records with its key. Records without a key are not ordered. It excludes RetryTopic.
	OrderByKey bool
	// OrderByPartition handles the records of each partition one at a time and in order, whatever their
	// keys. A record that is retried or snoozed blocks its partition until it is acked, dropped or
	// dead-lettered. A batch gets at most one record of each partition. It implies OrderByKey, and
	// excludes RetryTopic.
	OrderByPartition bool

	// RetryTopic names a topic for records that would hold the committed offset back: those with a long
	// delay, and those that wait while their partition's ledger is half full. They are copied there, and
	// the subscription consumes the copies. A record that still waits after half of its topic's retention is
	// copied again. Without RedriveTopic, redriven dead letters go there too. The topic must exist, must not
	// be compacted, and belongs to this subscription alone.
	RetryTopic string
	// RedriveTopic names a topic that takes redriven dead letters in place of their original topic, and
	// that the subscription consumes too. Set it if the original topic is compacted, or has consumers that
	// use another library. Each dead letter names it, so every tool redrives there. The topic must exist,
	// must not be compacted, and belongs to this subscription alone. With OrderByKey, give it as many
	// partitions as the original topic; a redriven record then never runs alongside another with its key.
	//
	// All members of the group must consume the same topics, so finish the deploy that adds the
	// setting before you redrive. For dead letters that are older than the setting, and to redrive to
	// RetryTopic, the command needs the flag -to.
	RedriveTopic string
	// CreateTopics creates RetryTopic, RedriveTopic and the dead-letter topic if they are missing when a
	// session opens, which needs the Create permission on them. It never changes an existing topic.
	// Only [Subscription.Prepare] creates Topic.
	//
	// The new topics get the replication and the record size limit of the source topics. The redrive
	// topic also gets their partition count. The retry topic gets more, and at least 21, so that short delays
	// do not wait behind long ones. Both keep records for 30 days. The dead-letter topic has one partition,
	// and keeps records until you set its retention.ms.
	CreateTopics bool
	// LongDelay is the shortest delay that moves a record to RetryTopic. The default is 1 min.
	LongDelay time.Duration
	// MaxUncommitted bounds the handler calls that a crash of this process can repeat. It limits the
	// deliveries that are in flight, or settled and not yet committed. Commits happen every CommitInterval,
	// and earlier when half of the limit is used. The default is 10,000. A value below
	// Options.Prefetch reduces concurrency.
	MaxUncommitted int
	// CommitInterval is how often outcomes are committed. The default is 100 ms, and the maximum is a
	// sixth of SessionTimeout. A commit is earlier for a retry that is due before it, or for
	// MaxUncommitted. While many records wait, commits are up to 1 s apart, so that their ledgers
	// average 128 KiB/s.
	CommitInterval time.Duration
	// MaxWaitingBytes limits the memory of the records that wait for a delay or for their key, including
	// those of RetryTopic. The default is 64 MiB. At the limit, each partition that uses at least an
	// equal share pauses. The others continue up to their share, so the total can reach twice the limit,
	// plus the deliveries that were in flight. With RetryTopic, records move there instead, and only the
	// partitions of that topic pause.
	MaxWaitingBytes int

	// Protocol is the group protocol. The default is ClassicProtocol.
	Protocol Protocol
	// SessionTimeout is how long the group waits for a silent member before it reassigns its partitions.
	// A consumer that cannot commit for two thirds of that time cancels its handlers and rejoins. The
	// default is 45 s. With ConsumerProtocol the broker decides, so set it to the broker's
	// group.consumer.session.timeout.ms.
	SessionTimeout time.Duration
	// RebalanceTimeout is how long the group waits for a member to give up a partition. Running handlers
	// of that partition get two thirds of it, and are then cancelled. The default is 1 min.
	RebalanceTimeout time.Duration

	// OnAssigned is called with the partitions that this consumer gains. Their records are delivered
	// after it returns. Its context ends after two thirds of RebalanceTimeout.
	//
	// A session calls OnAssigned and OnRevoked one at a time. If either panics or outlasts its context,
	// the consumer logs an error and continues.
	OnAssigned func(ctx context.Context, partitions []Assignment)
	// OnRevoked is called once for each assignment that ends: in a rebalance, a pause, a stop or a lost
	// session. Unless [Assignment].Lost is set, the partition's handlers have finished or were cancelled,
	// their outcomes are committed, and the next owner starts after OnRevoked returns. Its context ends
	// shortly before RebalanceTimeout, or after at most 10 s when the session ends.
	OnRevoked func(ctx context.Context, partitions []Assignment)

	fromJobs bool // it has a default dead-letter topic, and checkpoints
}

var (
	_ settle.ServerSource            = (*Subscription)(nil)
	_ settle.DefaultDeadLetterSource = (*Subscription)(nil)
)

// Name returns the name of the source in logs and errors.
func (s *Subscription) Name() string {
	return fmt.Sprintf("kafka: group %q on %q", s.Group, strings.Join(s.sourceTopics(), ", "))
}

// Place returns the topics and the group, for metric labels.
func (s *Subscription) Place() settle.Place {
	return settle.Place{Broker: system, Queue: strings.Join(s.sourceTopics(), ","), Subscription: s.Group, Control: s.ControlName}
}

// Server returns the first bootstrap server, for telemetry. It implements [settle.ServerSource].
func (s *Subscription) Server() settle.Server { return s.Broker.server() }

// Check validates the settings without connecting. It implements [settle.Source].
func (s *Subscription) Check(r settle.Registration) error {
	if err := s.Broker.usable(s.Name()); err != nil {
		return err
	}
	switch {
	case s.Group == "" || len(s.Group) > 1000 || !utf8.ValidString(s.Group):
		return s.invalid(hook.SettingGroup, "it is empty, too long or not UTF-8", "set it to the ID of the consumer group, in at most 1000 bytes")
	case s.Topic != "" && len(s.Topics) > 0:
		return s.invalid("Topics", "Topic is also set", "set only one of Topic and Topics")
	case len(s.sourceTopics()) == 0:
		return s.invalid(hook.SettingTopic, "it is empty", "set Topic or Topics")
	case s.Protocol > ConsumerProtocol:
		return s.invalid("Protocol", fmt.Sprintf("%d is not a group protocol", s.Protocol), "use ClassicProtocol or ConsumerProtocol")
	case s.OrderByKey && s.RetryTopic != "":
		return s.invalid("RetryTopic", "later records would overtake a record that moves there, which OrderByKey forbids",
			"remove RetryTopic or OrderByKey; for redrives, set RedriveTopic")
	case s.OrderByPartition && s.RetryTopic != "":
		return s.invalid("RetryTopic", "later records would overtake a record that moves there, which OrderByPartition forbids",
			"remove RetryTopic or OrderByPartition; for redrives, set RedriveTopic")
	case s.MaxWaitingBytes < 0:
		return s.invalid("MaxWaitingBytes", "it is negative", "use zero for 64 MiB, or a positive value")
	case s.LongDelay < 0:
		return s.invalid("LongDelay", "it is negative", "use zero for 1m, or a positive value")
	case s.LongDelay > 0 && s.RetryTopic == "":
		return s.invalid("LongDelay", "it has no effect without RetryTopic", "set RetryTopic, or remove LongDelay")
	case s.MaxUncommitted < 0:
		return s.invalid("MaxUncommitted", "it is negative", "use zero for 10,000, or a positive value")
	case s.sessionTimeout() < minGroupTimeout || s.SessionTimeout > maxGroupTimeout:
		return s.invalid("SessionTimeout", fmt.Sprintf("%v is out of range", s.SessionTimeout), "use 1s to 24h, or zero for 45s")
	case s.rebalanceTimeout() < minGroupTimeout || s.RebalanceTimeout > maxGroupTimeout:
		return s.invalid("RebalanceTimeout", fmt.Sprintf("%v is out of range", s.RebalanceTimeout), "use 1s to 24h, or zero for 1m")
	case s.commitInterval() < time.Millisecond || s.CommitInterval > s.probeInterval():
		return s.invalid("CommitInterval", fmt.Sprintf("%v is out of range", s.CommitInterval),
			fmt.Sprintf("use 1ms to %v, which is a sixth of SessionTimeout, or zero for 100ms", s.probeInterval()))
	case r.MaxAttempts > 0 && r.DeadLetter == "" && !r.NoDeadLetter:
		return s.invalid("DeadLetter", fmt.Sprintf("MaxAttempts is %d but no dead-letter topic is set", r.MaxAttempts),
			"set DeadLetter to a topic or to settle.NoDeadLetter, or remove MaxAttempts")
	}
	var seen []string
	for _, t := range s.topicUses(r.DeadLetter) {
		if reason := checkTopicName(t.name); reason != "" {
			return s.invalid(t.setting, reason, "")
		}
		if slices.Contains(seen, t.name) {
			return s.invalid(t.setting, fmt.Sprintf("the subscription already consumes topic %q", t.name), "name each topic once")
		}
		seen = append(seen, t.name)
	}
	return nil
}

// Open checks the topics and permissions, and joins the group. It implements [settle.Source] and is
// called by the runtime. It waits up to 5 s for a missing topic, which may just have been created. If
// CreateTopics has created that topic, the runtime keeps trying until its StartTimeout.
func (s *Subscription) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if err := s.Check(r); err != nil {
		return nil, err
	}
	if s.CreateTopics {
		if err := retryWhileMissing(ctx, func() error { return s.createTopics(ctx, r) }); err != nil {
			return nil, err
		}
	}
	var session settle.Consumer
	err := retryWhileMissing(ctx, func() (err error) {
		session, err = s.open(ctx, r)
		return err
	})
	return session, err
}

func (s *Subscription) open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	topics, err := s.inspect(ctx, r)
	if err != nil {
		return nil, err
	}
	s.warnOfUnevenSpread(r)
	c := newConsumer(s, r, topics)
	if err := c.findStarts(ctx); err != nil {
		c.cancel()
		return nil, err
	}
	if err := c.join(ctx); err != nil {
		return nil, err
	}
	for _, use := range append(s.topicUses(r.DeadLetter), s.checkpointUse()) {
		s.Broker.created.Delete(use.name) // if it is missing from now on, it was deleted
	}
	return c, nil
}

func (s *Subscription) invalid(setting, reason, fix string) error {
	return &settle.ConfigError{Source: s.Name(), Setting: setting, Reason: reason, Fix: fix}
}

// sourceTopics returns the topics of Topic and Topics.
func (s *Subscription) sourceTopics() []string {
	if s.Topic != "" {
		return append([]string{s.Topic}, s.Topics...)
	}
	return s.Topics
}

// topicUse is a topic that a subscription names, and its purpose.
type topicUse struct {
	setting, name    string
	consumed, copies bool
	compacted        bool // it holds checkpoints
}

// topicUses returns every topic that the subscription needs.
func (s *Subscription) topicUses(deadLetter string) (uses []topicUse) {
	setting := "Topics"
	if s.Topic != "" {
		setting = hook.SettingTopic
	}
	for _, name := range s.sourceTopics() {
		uses = append(uses, topicUse{setting: setting, name: name, consumed: true})
	}
	if s.RetryTopic != "" {
		uses = append(uses, topicUse{setting: "RetryTopic", name: s.RetryTopic, consumed: true, copies: true})
	}
	if s.RedriveTopic != "" {
		uses = append(uses, topicUse{setting: "RedriveTopic", name: s.RedriveTopic, consumed: true, copies: true})
	}
	if deadLetter != "" {
		uses = append(uses, topicUse{setting: "DeadLetter", name: deadLetter, copies: true})
	}
	return uses
}

func (s *Subscription) ordered() bool { return s.OrderByKey || s.OrderByPartition }

func (s *Subscription) commitInterval() time.Duration {
	return cmp.Or(s.CommitInterval, defaultCommitInterval)
}

// probeInterval returns how often a consumer must commit to prove that it is still a member.
func (s *Subscription) probeInterval() time.Duration { return s.sessionTimeout() / 6 }

func (s *Subscription) sessionTimeout() time.Duration {
	return cmp.Or(s.SessionTimeout, defaultSessionTimeout)
}

func (s *Subscription) rebalanceTimeout() time.Duration {
	return cmp.Or(s.RebalanceTimeout, defaultRebalanceTimeout)
}
