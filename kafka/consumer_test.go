package kafka

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestSubscription_CheckNamesTheSetting(t *testing.T) {
	b, err := New(Config{Brokers: []string{"localhost:9092"}}) // Check does not connect
	require.NoError(t, err)
	defer b.Close(t.Context())
	for i, c := range []struct {
		setting string
		edit    func(*Subscription, *settle.Registration)
	}{
		{"Broker", func(s *Subscription, _ *settle.Registration) { s.Broker = nil }},
		{"Group", func(s *Subscription, _ *settle.Registration) { s.Group = "" }},
		{"Topic", func(s *Subscription, _ *settle.Registration) { s.Topic = "" }},
		{"Topic", func(s *Subscription, _ *settle.Registration) { s.Topic = "a/b" }},
		{"Topics", func(s *Subscription, _ *settle.Registration) { s.Topics = []string{"a"} }},
		{"Topics", func(s *Subscription, _ *settle.Registration) {
			s.Topic = ""
			s.Topics = []string{"a", "a"}
		}},
		{"Protocol", func(s *Subscription, _ *settle.Registration) { s.Protocol = 2 }},
		{"RetryTopic", func(s *Subscription, _ *settle.Registration) {
			s.RetryTopic = "retry"
			s.OrderByKey = true
		}},
		{"RetryTopic", func(s *Subscription, _ *settle.Registration) { s.RetryTopic = s.Topic }},
		{"LongDelay", func(s *Subscription, _ *settle.Registration) { s.LongDelay = time.Hour }},
		{"LongDelay", func(s *Subscription, _ *settle.Registration) {
			s.RetryTopic = "retry"
			s.LongDelay = -1
		}},
		{"MaxUncommitted", func(s *Subscription, _ *settle.Registration) { s.MaxUncommitted = -1 }},
		{"SessionTimeout", func(s *Subscription, _ *settle.Registration) { s.SessionTimeout = 45 }},
		{"RebalanceTimeout", func(s *Subscription, _ *settle.Registration) { s.RebalanceTimeout = -time.Second }},
		{"DeadLetter", func(_ *Subscription, r *settle.Registration) { r.MaxAttempts = 3 }},
		{"DeadLetter", func(s *Subscription, r *settle.Registration) { r.DeadLetter = s.Topic }},
	} {
		s := Subscription{Broker: b, Topic: "orders", Group: "billing"}
		r := settle.Registration{}
		require.NoError(t, s.Check(r))
		c.edit(&s, &r)
		var config *settle.ConfigError
		require.ErrorAs(t, s.Check(r), &config, i)
		assert.Equal(t, c.setting, config.Setting, i)
	}
}

// open opens a session without a runtime.
func (c *cluster) open(s Subscription, deadLetter string) (settle.Consumer, error) {
	opened, err := s.Open(c.ctx(), settle.Registration{DeadLetter: deadLetter, Logger: slog.New(slog.DiscardHandler), Notify: func(settle.Notice) {}})
	if err == nil {
		c.t.Cleanup(func() { _ = opened.Close(c.ctx()) })
	}
	return opened, err
}

func TestOpen_NamesTheFix(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	dead := c.topic(1)
	fails := func(s Subscription, deadLetter, setting, fix string) {
		t.Helper()
		_, err := c.open(s, deadLetter)
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.Equal(t, setting, config.Setting)
		assert.Contains(t, config.Fix, fix)
		assert.False(t, config.Transient)
	}
	with := func(edit func(*Subscription)) Subscription {
		edited := s
		edit(&edited)
		return edited
	}
	missing := uniqueName()
	compacted := c.topic(1, "cleanup.policy=compact")
	fails(with(func(s *Subscription) { s.Topic = missing }), "", "Topic", "--create --topic "+missing)
	fails(with(func(s *Subscription) { s.RetryTopic = missing }), "", "RetryTopic", "--create")
	fails(s, missing, "DeadLetter", "--create")
	fails(with(func(s *Subscription) { s.RetryTopic = compacted }), "", "RetryTopic", "cleanup.policy")
	fails(s, compacted, "DeadLetter", "cleanup.policy")
	blocking := c.broker(func(config *Config) { config.ClientOptions = []kgo.Opt{kgo.BlockRebalanceOnPoll()} })
	fails(with(func(s *Subscription) { s.Broker = blocking }), "", "Config.ClientOptions", "remove")

	user, login := c.user()
	s.Broker = c.broker(login)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationDescribe)
	fails(s, dead, "Topic", "--operation READ")
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	fails(s, dead, "DeadLetter", "--operation WRITE")
	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationWrite)
	fails(s, dead, "Group", "--operation READ --group "+s.Group)
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationDescribe)
	fails(s, dead, "Group", "--operation READ")
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)

	c.fill(s.Topic, 0, 0, 1)
	c.serve(s, settle.Options{DeadLetter: dead}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errHandler) })
	c.awaitCommitted(s, 0, 1)
}

func TestOpen_ExplainsAGroupOfAnotherAssignor(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	other := c.client(kgo.ConsumerGroup(s.Group), kgo.ConsumeTopics(s.Topic), kgo.Balancers(kgo.RangeBalancer()))
	c.eventually("the other consumer has joined", func() bool { _, generation := other.GroupMetadata(); return generation > 0 })
	opened, err := c.open(s, "")
	if err == nil { // the answer took longer than Open waits
		_, err = opened.Receive(c.ctx(), make([]*settle.Delivery, 1))
	}
	assert.ErrorContains(t, err, "stop those consumers first")
}

func TestConsumer_KeepsAttemptsAndDelaysAcrossRestarts(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 3000)
	var due atomic.Int64
	v := c.serve(s, settle.Options{Workers: 8}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch offset := recordOf(d).Offset; {
		case offset == 7:
			return settle.Snooze(time.Hour)
		case offset == 5 && d.Attempt == 1:
			return settle.Retry(errHandler)
		case offset == 5:
			due.Store(time.Now().Add(3 * time.Second).UnixNano())
			return settle.RetryAfter(3*time.Second, errHandler)
		}
		return settle.Ack()
	})
	c.eventually("two records wait", func() bool { return due.Load() != 0 && c.unfinished(s) == 2 })
	v.stop()
	assert.EqualValues(t, 5, c.committed(s, 0).At)
	depth, err := s.Depth(c.ctx(), "")
	require.NoError(t, err)
	assert.Equal(t, settle.Depth{Unsettled: new(2)}, depth)

	attempts := len(v.handled()) - 2999
	v = c.serve(s, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome {
		assert.GreaterOrEqual(t, time.Now().UnixNano(), due.Load())
		return settle.Ack()
	})
	c.awaitCommitted(s, 0, 7)
	assert.Equal(t, []string{"0/5"}, v.handled())
	assert.Equal(t, attempts+1, v.deliveries()[0].Attempt)
}

func TestOrderByKey_HoldsAcrossRetriesAndRestarts(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.OrderByKey = true
	const keys, each = 12, 40
	var records []*kgo.Record
	for i := range keys * each {
		records = append(records, &kgo.Record{Topic: s.Topic, Partition: int32(i % 2), Key: fmt.Append(nil, i%keys), Value: fmt.Append(nil, i/keys)})
	}
	c.produce(records...)
	var mu sync.Mutex
	next := make(map[string]int)
	handler := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		mu.Lock()
		defer mu.Unlock()
		assert.Equal(t, strconv.Itoa(next[d.Key]), string(d.Body), "key %s", d.Key)
		switch n := next[d.Key]; {
		case n%3 == 0 && d.Attempt == 1:
			return settle.RetryAfter(40*time.Millisecond, errHandler)
		case n%7 == 0 && d.Snoozes == 0:
			return settle.Snooze(20 * time.Millisecond)
		}
		next[d.Key]++
		return settle.Ack()
	}
	for c.unfinished(s) > 0 && !t.Failed() {
		v := c.serve(s, settle.Options{Workers: 8}, handler)
		c.eventually("some records are handled", func() bool { return len(v.deliveries()) >= 100 || c.unfinished(s) == 0 })
		v.stop()
	}
	assert.Len(t, next, keys)
	for key, n := range next {
		assert.Equal(t, each, n, "key %s", key)
	}
}

func TestOrderByKey_BlocksOnlyTheWaitingKey(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByKey = true
	for i, key := range []string{"a", "a", "", "", "b"} {
		c.produce(&kgo.Record{Topic: s.Topic, Key: []byte(key), Value: fmt.Append(nil, i)})
	}
	v := c.serve(s, settle.Options{}, retryInAnHour)
	v.awaitSettled(4)
	v.stop()
	assert.Equal(t, []string{"0", "2", "3", "4"}, v.handled())
}

func TestMaxUncommitted_BoundsWorkWhileCommitsFail(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	broker, line := c.faultyBroker()
	s.Broker = broker
	s.MaxUncommitted = 50
	all := c.fill(s.Topic, 0, 0, 500)
	start := newGate()
	v := c.serve(s, settle.Options{Workers: 4}, start.acknowledge)
	v.awaitState("the backlog is fetched", func(c *consumer) bool { return len(c.partitions) == 1 && c.partitions[0].next == 500 })
	line.Blackhole()
	start.open()
	v.awaitSettled(50)
	session := v.source.session()
	assert.True(t, session.satisfies(func() bool {
		n, _, err := session.deliver(make([]*settle.Delivery, 1))
		return n == 0 && err == nil
	}))
	assert.Len(t, v.handled(), 50)
	line.Restore()
	c.awaitCommitted(s, 0, 500)
	assert.ElementsMatch(t, all, v.handled())
}

func TestFence_CancelsHandlersWhenTheCoordinatorIsSilent(t *testing.T) {
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(1)
		broker, line := c.faultyBroker()
		s.Broker = broker
		s.Protocol = protocol
		s.SessionTimeout = 9 * time.Second
		c.fill(s.Topic, 0, 0, 1)
		healed := newGate()
		defer healed.open()
		causes := make(chan error, 10)
		v := c.serve(s, settle.Options{}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			defer func() { causes <- context.Cause(ctx) }()
			return healed.acknowledge(ctx, d)
		})
		v.awaitCalls(1)
		line.Blackhole()
		v.awaitNotice(settle.NoticeLost, "has accepted no commit for 6s")
		assert.ErrorIs(t, <-causes, settle.ErrSessionLost)
		line.Restore()
		healed.open()
		c.awaitCommitted(s, 0, 1)
		assert.Equal(t, 1, v.deliveries()[1].Attempt)
	})
}

func TestFence_RemovedMemberDoesNotRewindTheNextOwner(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 10)
	opened, err := c.open(s, "")
	require.NoError(t, err)
	buf := make([]*settle.Delivery, 1)
	_, err = opened.Receive(c.ctx(), buf)
	require.NoError(t, err)
	zombie := opened.(*consumer)
	member, _ := zombie.client.GroupMetadata()
	c.removeMember(zombie)
	c.eventually("the client library has rejoined", func() bool {
		now, generation := zombie.client.GroupMetadata()
		return now != member && generation > 0
	})
	batch := []settle.Settlement{{Delivery: buf[0], Verdict: settle.Verdict{Action: settle.ActionAck}}}
	zombie.Settle(c.ctx(), batch)
	assert.ErrorIs(t, batch[0].Err, settle.ErrSessionLost)
	require.NoError(t, zombie.Close(c.ctx()))
	assert.LessOrEqual(t, c.committed(s, 0).At, int64(0))
}

func TestRevocation_CancelledHandlerSpendsNoAttempt(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.RebalanceTimeout = 6 * time.Second
	c.fillSecondAttempts(s)
	slow := newGate()
	defer slow.open()
	options := settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: c.topic(1)}
	first := c.serve(s, options, slow.acknowledge)
	first.awaitCalls(2)
	second := c.serve(s, options, acknowledge)
	second.awaitSettled(1)
	assert.Equal(t, 2, second.deliveries()[0].Attempt)
	assert.Empty(t, c.records(options.DeadLetter))
	assert.ErrorIs(t, context.Cause(first.awaitNotice(settle.NoticeLeaseLost, "").Delivery.Context()), settle.ErrLeaseLost)
}

func TestClose_LeavesDuringARebalanceThatWaits(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.RebalanceTimeout = 10 * time.Minute
	c.fill(s.Topic, 0, 0, 1)
	c.fill(s.Topic, 1, 0, 1)
	slow := newGate()
	defer slow.open()
	first := c.serve(s, settle.Options{Workers: 2}, slow.acknowledge)
	first.awaitCalls(2)
	c.serve(s, settle.Options{}, acknowledge)
	first.awaitRevocation()
	members := func(n int) func() bool {
		return func() bool {
			described, _ := c.admin.DescribeGroups(c.ctx(), s.Group)
			return len(described[s.Group].Members) == n
		}
	}
	third := c.serve(s, settle.Options{}, acknowledge) // its join waits for the first consumer
	c.eventually("the third consumer is joining", members(3))
	third.stop()
	assert.True(t, members(2)())
}

func TestRetryTopic_TakesLongDelaysAndOverflow(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(2)
	s.LongDelay = 2 * time.Hour
	c.fill(s.Topic, 0, 0, 1000)
	v := c.serve(s, settle.Options{Workers: 4}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if recordOf(d).Offset == 0 {
			return settle.RetryAfter(s.LongDelay, errHandler)
		}
		return retryInAnHour(ctx, d)
	})
	v.awaitSettled(1000)
	v.stop()
	assert.Len(t, v.handled(), 1000)
	assert.Positive(t, c.committed(s, 0).At)
	assert.Len(t, c.records(s.RetryTopic), 600)
	assert.Equal(t, 1000, c.unfinished(s))
}

func TestRetention_WarnsOfADelayThatOutlastsTheRecord(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{
		"retention.ms=1800000": "retention.ms (1800000)", "retention.bytes=100000000": "retention.bytes", "cleanup.policy=compact": "compaction", "retention.ms=-1": "",
	} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(1, setting)
			c.produce(&kgo.Record{Topic: s.Topic, Key: []byte("a")})
			v := c.serve(s, settle.Options{}, retryInAnHour)
			v.awaitSettled(1)
			_, warned := v.notice(settle.NoticeWeakened, want)
			assert.Equal(t, want != "", warned)
		})
	}
}

func TestRetention_MovesAnOldRecordToTheRetryTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1, "retention.ms=7200000")
	s.RetryTopic = c.topic(1)
	s.LongDelay = 24 * time.Hour
	c.produce(&kgo.Record{Topic: s.Topic, Timestamp: time.Now().Add(-90 * time.Minute)}, &kgo.Record{Topic: s.Topic})
	v := c.serve(s, settle.Options{}, retryInAnHour)
	v.awaitSettled(2)
	v.stop()
	assert.EqualValues(t, 1, c.committed(s, 0).At)
	assert.NotContains(t, v.logged(), "guarantee weakened")
}

func TestRetention_ReportsRecordsThatNoConsumerReached(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	all := c.fill(s.Topic, 0, 0, 10)
	c.commitAs(s, 0, 2, "")
	c.deleteBefore(s.Topic, 6)
	v := c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 0, 10)
	assert.Equal(t, all[6:], v.handled())
	assert.Equal(t, 4, v.awaitNotice(settle.NoticeWeakened, "deleted unfinished records").Count)
}

func TestTruncation_DiscardsTheLedger(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ committed, first int64 }{"the mark is past the end": {2, 2}, "the offset is past the end": {50, 0}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster := newCluster(t)
			s := cluster.subscription(1)
			all := cluster.fill(s.Topic, 0, 0, 10)
			text, _ := ledger{mark: 100, unfinished: []progress{{offset: c.committed, failures: 3}}}.encode(0, maxLedger)
			cluster.commitAs(s, 0, c.committed, text)
			v := cluster.serve(s, settle.Options{}, acknowledge)
			cluster.awaitCommitted(s, 0, 10)
			assert.Equal(t, all[c.first:], v.handled())
			assert.Equal(t, 1, v.deliveries()[0].Attempt)
			v.awaitNotice(settle.NoticeWeakened, "was truncated")
		})
	}
}

func TestCommit_AdaptsToALowerMetadataLimit(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	v := c.serve(s, settle.Options{Workers: 4}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(time.Duration(1+recordOf(d).Offset)*time.Hour, errHandler)
	})
	session := v.source.session()
	session.satisfies(func() bool { session.ledgerLimit = 4 * maxLedger; return true }) // more than the broker accepts
	c.fill(s.Topic, 0, 0, 3000)
	v.awaitNotice(settle.NoticeWeakened, "limits commit metadata")
	v.stop()
	l, ok := decodeLedger(0, c.committed(s, 0).Metadata)
	require.True(t, ok)
	assert.Len(t, l.unfinished, int(l.mark), "no waiting record is skipped")
	assert.Greater(t, len(l.unfinished), 500)
}

func TestConsumer_DeliversForeignRecordsAsTheyAre(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	second := c.topic(1)
	record := func(value []byte, headers ...string) *kgo.Record {
		r := &kgo.Record{Topic: s.Topic, Value: value}
		for pair := range slices.Chunk(headers, 2) {
			addText(r, pair[0], pair[1])
		}
		return r
	}
	c.produce(
		record(nil), record([]byte{}, "via", "a", "via", "b"),
		record([]byte("another group"), HeaderFor, targetOf("other", s.Topic)),
		record([]byte("another topic"), HeaderFor, targetOf("other", second), HeaderAttempts, "7", HeaderDue, "9999999999999"),
		record([]byte("malformed"), HeaderFor, targetOf(s.Group, s.Topic), HeaderAttempts, "-1", HeaderDue, "soon"),
	)
	both := s
	both.Topic = ""
	both.Topics = []string{s.Topic, second}
	v := c.serve(both, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 0, 5)
	c.fill(second, 0, 0, 1)
	v.awaitSettled(5)
	require.Equal(t, []string{"", "", "another topic", "malformed", "0/0"}, v.handled())
	got := v.deliveries()
	ids := make(map[string]bool)
	assert.Nil(t, got[0].Body)
	assert.NotNil(t, got[1].Body)
	assert.Equal(t, HeaderValues{"a", "b"}, got[1].Headers["via"])
	for _, d := range got {
		assert.Equal(t, 1, d.Attempt)
		assert.Regexp(t, fmt.Sprintf(`^[\w-]{22}:0:%d$`, recordOf(d).Offset), d.ID)
		ids[d.ID] = true
	}
	assert.Len(t, ids, 5)
}

func TestFromNow_SkipsOnlyTheBacklogOfANewGroup(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.FromNow = true
	c.fill(s.Topic, 0, 0, 5)
	assert.Zero(t, c.unfinished(s))
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitPartitions(1)
	v.stop()
	assert.Empty(t, v.handled())
	later := c.fill(s.Topic, 0, 5, 7)
	v = c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 0, 7)
	assert.Equal(t, later, v.handled())
}

func TestConsumer_FollowsARecreatedTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.SessionTimeout = 12 * time.Second // it sets the interval of the checks
	all := c.fill(s.Topic, 0, 0, 5)
	v := c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 0, 5)
	_, err := c.admin.DeleteTopic(c.ctx(), s.Topic)
	require.NoError(t, err)
	v.awaitNotice(settle.NoticeFailed, "does not exist")
	c.createTopic(s.Topic, 1)
	fresh := c.client(kgo.DefaultProduceTopic(s.Topic))
	require.NoError(t, fresh.ProduceSync(c.ctx(), kgo.StringRecord("new")).FirstErr())
	v.awaitSettled(6)
	assert.Equal(t, append(all, "new"), v.handled())
	assert.NotEqual(t, v.deliveries()[0].ID, v.deliveries()[5].ID)
}

// It measures the heap, so it does not run in parallel.
func TestConsumer_KeepsNoFinishedRecordsBehindStuckOnes(t *testing.T) {
	services.Extended(t)
	c := newCluster(t)
	s := c.subscription(1)
	const total, size = 20_000, 2 << 10
	payload := []byte(incompressible(size))
	for range total / 1000 {
		records := make([]*kgo.Record, 1000)
		for i := range records {
			records[i] = &kgo.Record{Topic: s.Topic, Value: payload}
		}
		c.produce(records...)
	}
	before := liveHeap()
	stuck := newGate()
	var handled atomic.Int64
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(&s, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		handled.Add(1)
		switch offset := recordOf(d).Offset; {
		case offset == 0:
			return stuck.acknowledge(ctx, d)
		case offset%100 == 0: // several in every fetch
			return retryInAnHour(ctx, d)
		}
		return settle.Ack()
	}, settle.Options{Workers: 4})
	result := make(chan error, 1)
	go func() { result <- rt.Run(t.Context()) }()
	c.eventually("everything is handled", func() bool { return handled.Load() == total && c.unfinished(s) == total/100 })
	assert.Less(t, liveHeap()-before, int64(total*size/2))
	stuck.open()
	require.NoError(t, rt.Shutdown(c.ctx()))
	require.NoError(t, <-result)
}

func TestOrderByKey_ReportsALedgerThatAHangingHandlerFills(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByKey = true
	s.SessionTimeout = 12 * time.Second // it sets the interval of the checks
	records := make([]*kgo.Record, 900)
	for i := range records {
		records[i] = &kgo.Record{Topic: s.Topic, Key: []byte("account")}
	}
	c.produce(records...)
	hanging := newGate()
	defer hanging.open()
	v := c.serve(s, settle.Options{}, hanging.acknowledge)
	v.awaitNotice(settle.NoticeHoldsFull, "a handler that hangs")
	hanging.open()
	c.awaitCommitted(s, 0, 900)
}
