package kafka

import (
	"context"
	"crypto/rand"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settletest"
)

// tracked is a Subscription that remembers its latest session.
type tracked struct {
	*Subscription
	mu     sync.Mutex
	latest *consumer
}

func (s *tracked) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	opened, err := s.Subscription.Open(ctx, r)
	if err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.latest = opened.(*consumer)
	}
	return opened, err
}

func (s *tracked) session() *consumer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest
}

// satisfies reports whether a condition on the state of a session holds.
func (c *consumer) satisfies(condition func() bool) bool {
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.unlock()
	return condition()
}

// awaitCommits waits until a session has committed its settlements.
func (c *cluster) awaitCommits(s *consumer) {
	c.eventually("the settlements are committed", func() bool {
		return s.satisfies(func() bool {
			return !slices.ContainsFunc(s.partitions, func(p *partition) bool { return p.changes != p.saved })
		})
	})
}

// removeMember removes a session from its group, and waits until the session notices.
func (c *cluster) removeMember(s *consumer) {
	c.eventually("the session has joined", func() bool {
		return s.satisfies(func() bool { return s.lost != nil || len(s.partitions) > 0 })
	})
	member, _ := s.client.GroupMetadata()
	var request kmsg.Request = &kmsg.LeaveGroupRequest{Group: s.source.Group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: member}}}
	if s.source.Protocol == ConsumerProtocol {
		request = &kmsg.ConsumerGroupHeartbeatRequest{Group: s.source.Group, MemberID: member, MemberEpoch: -1, RebalanceTimeoutMillis: -1}
	}
	_, err := c.raw.Request(c.ctx(), request)
	require.NoError(c.t, err)
	c.eventually("the session is lost", func() bool { return s.satisfies(func() bool { return s.lost != nil }) })
}

// limitRecords sets the max.message.bytes of a topic, and waits until the broker reports it.
func (c *cluster) limitRecords(topic string, size int) {
	value := strconv.Itoa(size)
	_, err := c.admin.AlterTopicConfigs(c.ctx(), []kadm.AlterConfig{{Name: "max.message.bytes", Value: &value}}, topic)
	require.NoError(c.t, err)
	c.eventually("the limit applies", func() bool {
		described, _ := c.admin.DescribeTopicConfigs(c.ctx(), topic)
		return len(described) == 1 && slices.ContainsFunc(described[0].Configs, func(setting kadm.Config) bool {
			return setting.Key == "max.message.bytes" && setting.MaybeValue() == value
		})
	})
}

// incompressible returns n random characters.
func incompressible(n int) string {
	var text strings.Builder
	for text.Len() < n {
		text.WriteString(rand.Text())
	}
	return text.String()[:n]
}

// profile is a configuration that the contract suite runs against.
type profile struct {
	service    services.Service
	protocol   Protocol
	partitions int
	orderByKey bool
	retryTopic bool
	only       []settletest.Rule // the rules that make check runs, or nil for all; make test-all runs the others too
}

func (p profile) fixture(t *testing.T) settletest.Fixture {
	services.URL(t, p.service) // skips the whole suite if there is no server
	ordered := p
	ordered.orderByKey = true
	ordered.retryTopic = false
	ordered.partitions = 2
	const wholePartitions = "the broker accepts or rejects whole partitions, not single records"
	return settletest.Fixture{
		New: p.queue,
		Refused: func(t testing.TB) (settle.Source, settle.Options) {
			return &Subscription{Broker: newClusterOn(t, p.service).broker(), Topic: "orders", Group: "billing"}, settle.Options{MaxAttempts: 3}
		},
		Ordered: map[string]func(testing.TB, settletest.Spec) *settletest.Queue{"OrderByKey": ordered.queue},
		Gaps: map[settletest.Rule]string{
			settletest.RuleRefusedAck:     wholePartitions,
			settletest.RuleRefusedRetry:   wholePartitions,
			settletest.RuleRefusedReceive: wholePartitions,
			settletest.RuleReceiveNone:    "a Receive that fails ends its session",
		},
		CountsSnoozes: true,
		CountsCrashes: true,
		Lease:         250 * time.Millisecond, // Kafka has no leases; a short value keeps RuleLease fast
		Concurrency:   6,
		Parallel:      true,
		Deadline:      patience,
	}
}

func (p profile) queue(t testing.TB, spec settletest.Spec) *settletest.Queue {
	running := func(rules ...settletest.Rule) bool {
		return slices.ContainsFunc(rules, func(r settletest.Rule) bool { return strings.HasSuffix(t.Name(), "/"+string(r)) })
	}
	if p.only != nil && !running(p.only...) {
		services.TestAll(t)
	}
	c := newClusterOn(t, p.service)
	topic := c.topic(max(p.partitions, 1))
	group := c.group()
	settings := Subscription{Broker: c.broker(), Topic: topic, Group: group, Protocol: p.protocol, OrderByKey: p.orderByKey}
	if p.retryTopic {
		settings.RetryTopic = c.topic(2)
		settings.LongDelay = time.Millisecond
	}
	first := settings
	second := settings
	second.Broker = c.broker()
	source := &tracked{Subscription: &first}
	publisher := &Publisher{Broker: settings.Broker, Topic: topic}
	q := &settletest.Queue{
		Source: source, Second: &second, Publish: publisher.Publish, Publisher: publisher, Nowhere: uniqueName(),
		Remaining: func(ctx context.Context) (int, error) {
			n, err := settings.countUnfinished(ctx)
			return int(n), err
		},
		Sever: func(context.Context) error {
			c.removeMember(source.session())
			return nil
		},
		PublishAttempt: func(_ context.Context, attempt int, m settle.Message) error {
			r := &kgo.Record{Topic: topic, Value: m.Body}
			addText(r, HeaderFor, targetOf(group, topic))
			addNumber(r, HeaderAttempts, int64(attempt-1))
			c.produce(r)
			return nil
		},
	}
	if spec.DeadLetter {
		q.DeadLetter = c.topic(1)
		q.DeadLetters = func(context.Context) (all []settletest.DeadLetter, _ error) {
			for _, r := range c.records(q.DeadLetter) {
				var d settle.Delivery
				readRecord(&d, r)
				attempt, _ := strconv.Atoi(d.Headers.Get(settle.HeaderDeadAttempt))
				all = append(all, settletest.DeadLetter{Body: d.Body, Headers: d.Headers, Attempt: attempt, Cause: d.Headers.Get(settle.HeaderDeadCause)})
			}
			return all, nil
		}
	}
	if running(settletest.RuleRefusedDeadLetter, settletest.RuleRefusedSettle) {
		// The broker rejects a record only for its size, so the messages that these rules reject are large.
		large := []string{`"m06"`}
		if running(settletest.RuleRefusedSettle) {
			large = []string{`"m01"`, `"m04"`}
		}
		q.Publish = func(ctx context.Context, msgs ...settle.Message) error {
			for i, m := range msgs {
				if slices.Contains(large, string(m.Body)) {
					msgs[i].Headers = settle.Headers{"padding": incompressible(30_000)}
				}
			}
			return publisher.Publish(ctx, msgs...)
		}
		q.Refuse = func(context.Context, settle.Action, []byte) (func(context.Context) error, error) {
			c.limitRecords(q.DeadLetter, 10_000)
			return func(context.Context) error { c.limitRecords(q.DeadLetter, 1<<20); return nil }, nil
		}
	}
	if running(settletest.RuleSetUp) {
		user, login := c.user()
		first.Broker = c.broker(login)
		c.allow(user, kmsg.ACLResourceTypeGroup, group, kmsg.ACLOperationRead)
		for _, name := range []string{q.DeadLetter, settings.RetryTopic} {
			if name != "" {
				c.allow(user, kmsg.ACLResourceTypeTopic, name, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
			}
		}
		grant := func() func() { return c.allow(user, kmsg.ACLResourceTypeTopic, topic, kmsg.ACLOperationRead) }
		revoke := grant()
		q.Revoke = func(context.Context) (func(context.Context) error, error) {
			c.awaitCommits(source.session())
			revoke()
			return func(context.Context) error { grant(); return nil }, nil
		}
	}
	return q
}

// runContract runs every rule on a server, with one group protocol.
func runContract(t *testing.T, service services.Service, protocol Protocol) {
	settletest.Run(t, profile{service: service, protocol: protocol}.fixture(t))
}

func TestContract(t *testing.T) { runContract(t, services.Kafka, ClassicProtocol) }

func TestContract_RetryTopic(t *testing.T) {
	t.Parallel()
	settletest.Run(t, profile{service: services.Kafka, retryTopic: true, only: []settletest.Rule{
		settletest.RuleDelay, settletest.RuleDelayCap, settletest.RuleSnooze, settletest.RuleSnoozeCount, settletest.RuleSnoozeRestart,
		settletest.RuleExpires, settletest.RuleDrainHolds, settletest.RuleDeadRedrive,
	}}.fixture(t))
}

func TestContract_ConsumerProtocol(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	settletest.Run(t, profile{service: services.Kafka, protocol: ConsumerProtocol, partitions: 3, only: []settletest.Rule{
		settletest.RuleHandover, settletest.RuleSever, settletest.RuleTwoConsumers, settletest.RuleSnoozeRestart,
	}}.fixture(t))
}
