package pulsar

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settletest"
)

// profile is a configuration that the contract suite runs against.
type profile struct {
	kind       Type
	copies     bool
	delays     bool // the copies come from DurableDelays instead of CountedCopies
	partitions int
	batch      int // Publisher.Batch
	// watched keeps an idle consumer connected, so that the broker keeps its redelivery counts when
	// a session ends.
	watched bool
	single  bool // Subscription.SingleActive
}

const subscriptionName = "settle"

func (p profile) source(b *Broker, topic string) *Subscription {
	return &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: p.kind, CountedCopies: p.copies && !p.delays, DurableDelays: p.delays, SingleActive: p.single}
}

func (p profile) fixture(t testing.TB, s services.Service) settletest.Fixture {
	services.URL(t, s) // skips the whole suite if there is no server
	return settletest.Fixture{
		New: func(t testing.TB, spec settletest.Spec) *settletest.Queue {
			return p.queue(t, serverOf(t, s), spec)
		},
		Refused: func(t testing.TB) (settle.Source, settle.Options) {
			v := serverOf(t, s)
			return p.source(v.broker(), newName()), settle.Options{MaxAttempts: 3}
		},
		Gaps:          p.gaps(),
		CountsSnoozes: p.copies,
		CountsCrashes: p.kind == Shared || p.kind == KeyShared,
		Lease:         250 * time.Millisecond, // deliveries have no lease
		Concurrency:   6,
		Echoes:        p.kind == Shared, // see consumer_duplicates.go
		Deadline:      services.Patience(15 * time.Second),
	}
}

func (p profile) queue(t testing.TB, v *server, spec settletest.Spec) *settletest.Queue {
	topic := v.topic(p.partitions, subscriptionName)
	broken, line := v.proxied()
	direct := v.broker()
	if p.watched {
		v.attachIdleConsumer(topic, p.partitions)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the broker's statistics of the topic:\n%s", v.statsText(topic, p.partitions))
		}
	})
	publisher := &Publisher{Broker: direct, Topic: topic, Batch: p.batch}
	q := &settletest.Queue{
		Source:    p.source(broken, topic),
		Second:    p.source(v.broker(), topic),
		Publish:   publisher.Publish,
		Publisher: publisher,
		Nowhere:   "public/settle-nowhere/dead",
		Remaining: func(context.Context) (int, error) { return v.remaining(topic, p) },
		Sever: func(context.Context) error {
			line.Sever()
			return nil
		},
		PublishAttempt: func(ctx context.Context, attempt int, m settle.Message) error {
			return v.publishCopy(ctx, topic, attempt, m)
		},
	}
	if p.kind == Exclusive || p.kind == Failover {
		// The broker ignores delays on these types. Only the subscription knows its type, and rejects them.
		q.Publisher = p.source(direct, topic)
	}
	if strings.HasSuffix(t.Name(), "/"+string(settletest.RulePublisher)) {
		// countByReceiving would miss a delayed message. The rule publishes no batches, so the backlog is exact.
		q.Remaining = func(context.Context) (int, error) { return v.remaining(topic, profile{partitions: p.partitions}) }
	}
	q.Revoke = func(context.Context) (func(context.Context) error, error) {
		return v.exhaustConsumerLimit(t, topic, line), nil
	}
	if spec.DeadLetter {
		q.DeadLetter = topic + "-dead"
		q.Refuse = func(context.Context, settle.Action, []byte) (func(context.Context) error, error) {
			v.do(http.MethodPut, path(q.DeadLetter), nil)
			v.setMaxMessageSize(q.DeadLetter, 1)
			return func(context.Context) error { v.setMaxMessageSize(q.DeadLetter, 1<<20); return nil }, nil
		}
		t.Cleanup(func() { v.remove(q.DeadLetter, 0) })
		t.Cleanup(func() { v.remove(q.DeadLetter+crashLogSuffix, 0) })
		q.DeadLetters = func(context.Context) ([]settletest.DeadLetter, error) { return v.deadLetters(q.DeadLetter) }
	}
	return q
}

// publishCopy publishes a message as a counted copy whose next attempt is the given one.
func (v *server) publishCopy(ctx context.Context, topic string, attempt int, m settle.Message) error {
	producer, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, DisableBatching: true, SendTimeout: -1})
	if err != nil {
		return err
	}
	defer producer.Close()
	full, _ := fullName(topic)
	_, err = producer.Send(ctx, &client.ProducerMessage{Payload: m.Body, Key: m.Key, Properties: map[string]string{
		PropertyAttempts: strconv.Itoa(attempt - 1), PropertyFor: string(targetOf(subscriptionName, full)),
	}})
	return err
}

// attachIdleConsumer connects a consumer that receives no messages to each partition of a topic.
func (v *server) attachIdleConsumer(topic string, partitions int) {
	parts := []string{topic}
	if partitions > 0 {
		var err error
		parts, err = v.raw.TopicPartitions(topic)
		require.NoError(v.t, err)
	}
	for _, part := range parts {
		watcher, err := v.raw.Subscribe(client.ConsumerOptions{
			Topic: part, SubscriptionName: subscriptionName, Type: client.Shared, EnableZeroQueueConsumer: true,
		})
		require.NoError(v.t, err)
		v.t.Cleanup(watcher.Close)
	}
}

// exhaustConsumerLimit uses up the topic's consumer limit with another consumer and cuts the
// connection, so that the source cannot reconnect. restore raises the limit.
func (v *server) exhaustConsumerLimit(t testing.TB, topic string, line *faults.Line) (restore func(context.Context) error) {
	other, err := v.raw.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: "other", Type: client.Shared})
	require.NoError(t, err)
	t.Cleanup(other.Close)
	v.setPolicy(topic, "maxConsumers", 1)
	line.Sever()
	return func(context.Context) error { v.setPolicy(topic, "maxConsumers", 1000); return nil }
}

// remaining counts the messages of the subscription that are not acknowledged.
func (v *server) remaining(topic string, p profile) (int, error) {
	s, err := v.stats(topic, p.partitions)
	if err != nil || s.Subscriptions[subscriptionName].MsgBacklog == 0 || p.batch <= 1 {
		return s.Subscriptions[subscriptionName].MsgBacklog, err
	}
	return v.countByReceiving(topic, p) // the broker counts batches
}

// countByReceiving counts the subscription's messages by receiving them without acknowledging them.
func (v *server) countByReceiving(topic string, p profile) (int, error) {
	c, err := v.raw.Subscribe(client.ConsumerOptions{
		Topic: topic, SubscriptionName: subscriptionName, Type: p.kind.native(), EnableBatchIndexAcknowledgment: true,
	})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for n := 0; ; n++ {
		ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
		_, err := c.Receive(ctx)
		cancel()
		if err != nil {
			return n, nil
		}
	}
}

// deadLetters reads the dead letters of a topic without removing them.
func (v *server) deadLetters(topic string) (all []settletest.DeadLetter, err error) {
	messages, err := v.readAll(topic)
	for _, m := range messages {
		headers := make(settle.Headers)
		for name, value := range m.Properties() {
			headers[name] = value
		}
		attempt, _ := strconv.Atoi(headers.Get(settle.HeaderDeadAttempt))
		all = append(all, settletest.DeadLetter{Body: m.Payload(), Headers: headers, Attempt: attempt, Cause: headers.Get(settle.HeaderDeadCause)})
	}
	return all, err
}

func (p profile) gaps() map[settletest.Rule]string {
	gaps := map[settletest.Rule]string{
		settletest.RuleRefusedAck:     "the broker refuses no acknowledgement",
		settletest.RuleRefusedRetry:   "the broker refuses no negative acknowledgement",
		settletest.RuleRefusedReceive: "the broker hands out every message",
		settletest.RuleReceiveNone:    "a Receive that fails ends its session",
		settletest.RuleRefusedSettle:  "the broker refuses dead letters by policies of their topic, which are for all of them",
	}
	if p.kind.countsRedeliveries() && !p.copies && (!p.watched || p.batch > 1) {
		gaps[settletest.RuleAttempt] = "the broker's count begins anew when the last consumer goes, as in the cases of a drain"
		if p.batch > 1 {
			gaps[settletest.RuleAttempt] = "the failures of a batch's messages are counted in the process, and a drain ends it"
		}
		gaps[settletest.RuleSeverAttempt] = gaps[settletest.RuleAttempt]
	}
	if p.batch > 1 {
		gaps[settletest.RuleDepth] = "the broker counts batches"
	}
	if !p.kind.countsRedeliveries() {
		gaps[settletest.RuleTwoConsumers] = p.kind.String() + " has one consumer at a time"
	}
	if !p.kind.countsRedeliveries() && !p.copies {
		for _, r := range []settletest.Rule{
			settletest.RuleAttempt, settletest.RuleSeverAttempt, settletest.RuleFinal, settletest.RuleCap, settletest.RuleCapOne,
			settletest.RulePastCap, settletest.RuleCapNowhere, settletest.RuleDelayCap, settletest.RuleReleaseFree,
		} {
			gaps[r] = "on " + p.kind.String() + " nothing counts without CountedCopies"
		}
		for _, r := range []settletest.Rule{
			settletest.RuleDeadLetter, settletest.RuleDeadLetterHeaders, settletest.RuleBodies, settletest.RuleRefusedDeadLetter, settletest.RuleCause,
			settletest.RuleDeadList, settletest.RuleDeadFilter, settletest.RuleDeadRedrive, settletest.RuleDeadAgain, settletest.RuleDeadStopped, settletest.RuleDeadRefused, settletest.RuleDepth,
		} {
			gaps[r] = "a dead letter comes with a cap, which needs CountedCopies here"
		}
	}
	return gaps
}

// make test runs one profile each for Shared and KeyShared. TestContractAll runs the others.
func TestContractShared(t *testing.T) {
	f := profile{watched: true}.fixture(t, services.Pulsar)
	f.Serial = []settletest.Rule{settletest.RuleStop, settletest.RuleDeadLetter} // with the strict check for goroutines
	settletest.Run(t, f)
}

func TestContractKeyShared(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := profile{kind: KeyShared, copies: true}.fixture(t, services.Pulsar)
	f.Ordered = ordered(services.Pulsar)
	// TestContractShared runs every rule. Outside the long suite, this profile adds only those that
	// depend on counted copies. The handover has its own queues, and always runs.
	runRules(t, f, settletest.RuleRestarts, settletest.RuleAttempt, settletest.RuleSeverAttempt, settletest.RuleCap, settletest.RuleDeadRedrive,
		settletest.RuleSnooze, settletest.RuleSnoozeCount, settletest.RuleSnoozeRestart)
}

func TestContractDurableDelays(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, p := range []profile{
		{kind: Shared, copies: true, delays: true},
		{kind: KeyShared, copies: true, delays: true, partitions: 2},
	} {
		t.Run(p.kind.String(), func(t *testing.T) {
			f := p.fixture(t, services.Pulsar)
			f.Parallel = true
			runRules(t, f, settletest.RuleDelay, settletest.RuleDrainHolds, settletest.RuleSnoozeCount, settletest.RuleSnoozeRestart)
		})
	}
}

// runRules runs the given rules of the contract. In the long suite, it runs all rules.
func runRules(t *testing.T, f settletest.Fixture, rules ...settletest.Rule) {
	newQueue := f.New
	f.New = func(t testing.TB, spec settletest.Spec) *settletest.Queue {
		if !slices.ContainsFunc(rules, func(r settletest.Rule) bool { return strings.HasSuffix(t.Name(), "/"+string(r)) }) {
			services.TestAll(t)
		}
		return newQueue(t, spec)
	}
	settletest.Run(t, f)
}

// ordered returns the configurations that keep their order when one consumer replaces another. A second
// Exclusive consumer cannot open before the first has gone: see TestExclusive_HandoverKeepsOrder.
func ordered(s services.Service) map[string]func(testing.TB, settletest.Spec) *settletest.Queue {
	all := make(map[string]func(testing.TB, settletest.Spec) *settletest.Queue)
	for name, p := range map[string]profile{
		"KeyShared":                          {kind: KeyShared},
		"Failover":                           {kind: Failover, copies: true},
		"Failover, partitions, SingleActive": {kind: Failover, copies: true, partitions: 2, single: true},
	} {
		all[name] = func(t testing.TB, spec settletest.Spec) *settletest.Queue { return p.queue(t, serverOf(t, s), spec) }
	}
	if s == services.Pulsar30 {
		delete(all, "KeyShared") // the broker can reorder a key in a handover: see docs/pulsar.md
	}
	return all
}

// Every subscription type runs with batched and unbatched publishers, on a non-partitioned topic
// and on four partitions. The profiles alternate between the two servers, so that each server sees
// each option with each type. Half of the profiles use counted copies.
func TestContractAll(t *testing.T) {
	services.TestAll(t)
	servers := []services.Service{services.Pulsar, services.Pulsar30}
	profiles := make(map[services.Service][]profile)
	for _, kind := range []Type{Shared, KeyShared, Exclusive, Failover} {
		for batches := range 2 {
			for partitioned := range 2 {
				s := servers[(batches+partitioned+int(kind))%2]
				copies := (partitioned+int(kind)/2)%2 == 1
				profiles[s] = append(profiles[s], profile{kind: kind, batch: 100 * batches, partitions: 4 * partitioned, copies: copies, watched: kind == Shared && !copies})
			}
		}
	}
	for _, s := range servers {
		t.Run(string(s), func(t *testing.T) {
			t.Parallel()
			for _, p := range profiles[s] {
				t.Run(fmt.Sprintf("%v, batch %d, partitions %d, copies %v", p.kind, p.batch, p.partitions, p.copies), func(t *testing.T) {
					f := p.fixture(t, s)
					f.Parallel = true
					if p.kind == KeyShared && p.batch == 0 {
						f.Ordered = ordered(s)
					}
					settletest.Run(t, f)
				})
			}
		})
	}
}
