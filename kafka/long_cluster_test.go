package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file compares the manual's first program with a plain franz-go consumer while nodes fail.

const comparedPartitions = 6

// faultCost is what one fault has cost a group.
type faultCost struct {
	lost, cancelled, duplicates int
	pause                       time.Duration // the longest time in which a partition started no new record
}

// costMeter measures the consumers of one group. It is also the Telemetry and the Observer of an app.
type costMeter struct {
	mu       sync.Mutex // guards the fields below
	cost     faultCost
	calls    map[[2]int]bool // by record and attempt
	finished map[int]bool
	started  [comparedPartitions]time.Time
}

func newCostMeter() *costMeter {
	return &costMeter{calls: make(map[[2]int]bool), finished: make(map[int]bool)}
}

func (m *costMeter) change(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// work is one handler call for record n. It reports whether it was not cancelled.
func (m *costMeter) work(ctx context.Context, n, attempt int, last bool) bool {
	m.change(func() {
		started := &m.started[n%comparedPartitions]
		switch {
		case m.calls[[2]int{n, attempt}]:
			m.cost.duplicates++
		case attempt == 1 && started.IsZero():
			*started = time.Now()
		case attempt == 1:
			m.cost.pause = max(m.cost.pause, time.Since(*started).Round(100*time.Millisecond))
			*started = time.Now()
		}
		m.calls[[2]int{n, attempt}] = true
	})
	completed := ctxtime.Sleep(ctx, 300*time.Millisecond)
	m.change(func() {
		if !completed {
			m.cost.cancelled++
		}
		m.finished[n] = m.finished[n] || completed && last
	})
	return completed
}

func (m *costMeter) hasFinished(count int) (all bool) {
	m.change(func() {
		all = true
		for n := range count {
			all = all && m.finished[n]
		}
	})
	return all
}

func (m *costMeter) read() (cost faultCost) {
	m.change(func() { cost = m.cost })
	return cost
}

func (m *costMeter) reset() { m.change(func() { m.cost = faultCost{} }) }

func (m *costMeter) Observe(rt *settle.Runtime)            { rt.Observer = m }
func (*costMeter) Publishing() []settle.PublishMiddleware  { return nil }
func (*costMeter) Settled(context.Context, settle.Settled) {}

func (*costMeter) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

func (m *costMeter) Noticed(n settle.Notice) {
	if n.Kind == settle.NoticeLost {
		m.change(func() { m.cost.lost++ })
	}
}

// runApp runs one replica of the first program of docs/kafka.md.
func (m *costMeter) runApp(c *cluster, topic, group string) {
	a := app.NewWithoutDB(app.Config{Logger: discard, Telemetry: m})
	a.Consume(c.broker().Jobs(topic, group), 64, settle.JSON(func(ctx context.Context, n int, d *settle.Delivery) settle.Outcome {
		if !m.work(ctx, n, d.Attempt, d.Attempt > 1) || d.Attempt == 1 {
			return settle.Retry(errors.New("payment service unavailable"))
		}
		return settle.Ack()
	}))
	c.runUntilCleanup(a.Run)
}

// runPlain runs a consumer with the defaults of franz-go. Its handlers are cancelled when it loses its
// partitions, and it commits only finished polls.
func (m *costMeter) runPlain(c *cluster, topic, group string) {
	var cancelPoll atomic.Pointer[context.CancelFunc]
	client, err := kgo.NewClient(kgo.SeedBrokers(c.seeds...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.AutoCommitMarks(),
		kgo.OnPartitionsLost(func(context.Context, *kgo.Client, map[string][]int32) {
			m.change(func() { m.cost.lost++ })
			if cancel := cancelPoll.Load(); cancel != nil {
				(*cancel)()
			}
		}))
	require.NoError(c.t, err)
	c.runUntilCleanup(func(ctx context.Context) error {
		defer client.Close()
		for ctx.Err() == nil {
			records := client.PollFetches(ctx).Records()
			poll, cancel := context.WithCancel(ctx)
			cancelPoll.Store(&cancel)
			var handlers sync.WaitGroup
			for _, r := range records {
				n, _ := strconv.Atoi(string(r.Value))
				handlers.Go(func() { m.work(poll, n, 1, true) })
			}
			handlers.Wait()
			if poll.Err() == nil {
				client.MarkCommitRecords(records...)
			}
			cancel()
		}
		return nil
	})
}

// publishSteadily publishes numbers to the partitions in turn, and returns how many it has sent.
func (c *cluster) publishSteadily(topic string) *atomic.Int64 {
	sent := new(atomic.Int64)
	client := c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(500*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 250 * time.Millisecond }), kgo.UnknownTopicRetries(-1))
	c.runUntilCleanup(func(ctx context.Context) error {
		for ctxtime.Sleep(ctx, 30*time.Millisecond) {
			n := sent.Add(1) - 1
			client.Produce(context.Background(), &kgo.Record{Topic: topic, Partition: int32(n % comparedPartitions), Value: fmt.Append(nil, n)}, nil)
		}
		return nil
	})
	return sent
}

func TestLong_NodeFailuresCostNoMoreThanWithThePlainClient(t *testing.T) {
	services.TestAll(t)
	faults.Exclusive(t, string(services.KafkaCluster))
	c := newClusterOn(t, services.KafkaCluster)
	nodes := []services.Service{services.KafkaA, services.KafkaB, services.KafkaC}
	startAll := func() {
		for _, node := range nodes {
			services.Start(t, node)
		}
	}
	topic := c.topic(comparedPartitions)
	// The hashes of these names differ by the number of offsets partitions, so they share a coordinator.
	s := c.broker().Jobs(topic, topic+"-a")
	plainGroup := topic + "-e"
	t.Cleanup(func() {
		_, _ = c.admin.DeleteGroups(c.ctx(), s.Group, plainGroup)
		_, _ = c.admin.DeleteTopics(c.ctx(), s.RetryTopic, s.RedriveTopic, s.derivedTopic("checkpoints"), s.DeadLetterName())
	})
	ours := newCostMeter()
	plain := newCostMeter()
	for range 3 {
		ours.runApp(c, topic, s.Group)
		plain.runPlain(c, topic, plainGroup)
	}
	t.Cleanup(startAll)
	c.awaitSpread(s, topic, 2, 2, 2)
	c.awaitSpread(&Subscription{Broker: s.Broker, Group: plainGroup}, topic, 2, 2, 2)
	sent := c.publishSteadily(topic)

	await := func(what string, holds func() bool) {
		t.Helper()
		for deadline := time.Now().Add(6 * patience); !holds(); ctxtime.Sleep(t.Context(), 200*time.Millisecond) {
			require.True(t, time.Now().Before(deadline), "timed out waiting until %s", what)
		}
	}
	catchUp := func() {
		t.Helper()
		count := int(sent.Load()) + 60
		await("both groups have finished every record", func() bool { return ours.hasFinished(count) && plain.hasFinished(count) })
	}
	heal := func() {
		t.Helper()
		startAll()
		await("every replica is in sync, and the preferred ones lead", func() bool {
			_, _ = c.admin.ElectLeaders(c.ctx(), kadm.ElectPreferredReplica, nil) // the metadata shows the result
			topics, err := c.admin.ListTopicsWithInternal(c.ctx(), topic, "__consumer_offsets")
			healthy := err == nil && topics.Error() == nil
			topics.EachPartition(func(p kadm.PartitionDetail) { healthy = healthy && len(p.ISR) == 3 && p.Leader == p.Replicas[0] })
			return healthy
		})
	}
	// byRole returns the nodes, starting with the coordinator. Each leads some partitions.
	byRole := func() []services.Service {
		coordinators := kadm.NewClient(c.client()).FindGroupCoordinators(c.ctx(), s.Group, plainGroup)
		require.NoError(t, coordinators.Error())
		id := coordinators[s.Group].NodeID
		require.Equal(t, id, coordinators[plainGroup].NodeID)
		return slices.Concat(nodes[id-1:], nodes[:id-1])
	}

	for _, fault := range []struct {
		name    string
		oneNode bool
		inject  func()
	}{
		{"rolling restart", true, func() {
			for _, node := range nodes {
				services.Restart(t, node)
				heal()
			}
		}},
		{"killed leader", true, func() { services.Kill(t, byRole()[1]) }},
		{"killed coordinator", true, func() { services.Kill(t, byRole()[0]) }},
		{"lost majority", false, func() {
			for _, node := range byRole()[:2] {
				services.Kill(t, node)
			}
			await("every replica has fenced itself", func() bool { return ours.read().lost >= 3 })
			startAll()
		}},
	} {
		heal()
		catchUp()
		ours.reset()
		plain.reset()
		fault.inject()
		catchUp()
		got := ours.read()
		base := plain.read()
		t.Logf("%s: settle %v; franz-go %v", fault.name, got, base)
		if fault.oneNode {
			assert.LessOrEqual(t, got.lost, base.lost, fault.name)
			assert.LessOrEqual(t, got.cancelled, base.cancelled, fault.name)
			assert.LessOrEqual(t, got.duplicates, base.duplicates, fault.name)
		}
	}
	heal()
	assert.Empty(t, c.records(s.DeadLetterName()))
}

func (c faultCost) String() string {
	return fmt.Sprintf("lost %d sessions, cancelled %d handlers, repeated %d calls and paused for %v", c.lost, c.cancelled, c.duplicates, c.pause)
}
