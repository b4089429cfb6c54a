package kafka

import (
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

func TestStart_IsCommittedBeforeAnyRecordFinishes(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(3) // emptied by retention, never used, and with a running handler
	c.fill(s.Topic, 0, 0, 5)
	c.deleteBefore(s.Topic, 5)
	c.fill(s.Topic, 2, 0, 1)
	slow := newGate()
	defer slow.open()
	v := c.serve(s, settle.Options{}, slow.acknowledge)
	for partition, start := range []int64{5, 0, 0} {
		c.awaitCommitted(s, int32(partition), start)
	}
	slow.open()
	v.awaitSettled(1)
	v.stop()
	assert.NotContains(t, v.logged(), "level=WARN")

	gap := append(c.fill(s.Topic, 0, 5, 6), c.fill(s.Topic, 1, 0, 1)...)
	other := c.client(kgo.ConsumerGroup(s.Group), kgo.ConsumeTopics(s.Topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	var got []string
	for len(got) < len(gap) {
		fetches := other.PollFetches(c.ctx())
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	assert.ElementsMatch(t, gap, got)
}

func TestStart_WarnsOfAMissingOffset(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	c.fill(s.Topic, 0, 0, 3)
	c.fill(s.Topic, 1, 0, 3)
	c.commitAs(s, 0, 2, "")
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(4)
	v.stop()
	assert.Regexp(t, `INFO msg="partition assigned".* partition=0 offset=2 unfinished=0`, v.logged())
	assert.Regexp(t, `INFO msg="partition revoked".* partition=1 offset=3 lost=false`, v.logged())
	assert.Regexp(t, `WARN msg="partitions have no committed offset".* partitions=\[1\] start="oldest record"`, v.logged())

	_, err := c.admin.DeleteGroup(c.ctx(), s.Group) // as when all offsets expire during a pause
	require.NoError(t, err)
	s.FromNow = true
	v = c.serve(s, settle.Options{}, acknowledge)
	c.awaitCommitted(s, 0, 3)
	v.stop()
	assert.Contains(t, v.logged(), `partitions="[0 1]" start=FromNow`)
}

func TestFromNow_DeliversAllOfAnOpenTransaction(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.FromNow = true
	c.fill(s.Topic, 0, 0, 2)
	producer := c.client(kgo.TransactionalID(uniqueName()), kgo.DefaultProduceTopic(s.Topic))
	require.NoError(t, producer.BeginTransaction())
	require.NoError(t, producer.ProduceSync(c.ctx(), kgo.StringRecord("debit")).FirstErr())
	v := c.serve(s, settle.Options{}, acknowledge)
	require.NoError(t, producer.ProduceSync(c.ctx(), kgo.StringRecord("credit")).FirstErr())
	require.NoError(t, producer.EndTransaction(c.ctx(), kgo.TryCommit))
	c.awaitCommitted(s, 0, 5)
	assert.Equal(t, []string{"debit", "credit"}, v.handled())
}

// addPartition adds a partition with the given number, and publishes ten records to it.
func (c *cluster) addPartition(topic string, number int32) []string {
	added, err := c.admin.CreatePartitions(c.ctx(), 1, topic)
	require.NoError(c.t, err)
	require.NoError(c.t, added.Error())
	c.eventually("the partition has a leader", func() bool {
		ends, err := c.admin.ListEndOffsets(c.ctx(), topic)
		return err == nil && ends.Error() == nil && len(ends[topic]) > int(number)
	})
	return newCluster(c.t).fill(topic, number, 0, 10) // its client has no outdated metadata
}

func TestFromNow_SkipsNothingOnAPartitionThatWasAddedDuringAStop(t *testing.T) {
	t.Parallel()
	consume := func(c *cluster, s Subscription) {
		v := c.serve(s, settle.Options{}, acknowledge)
		c.awaitCommitted(s, 0, 3)
		v.stop()
	}
	for name, start := range map[string]func(*cluster, Subscription){
		"consumed": consume,
		"consumed without FromNow": func(c *cluster, s Subscription) {
			s.FromNow = false
			consume(c, s)
		},
		"taken over from another client": func(c *cluster, s Subscription) {
			c.commitAs(s, 0, 3, "")
			v := c.serve(s, settle.Options{}, acknowledge)
			v.awaitPartitions(1)
			v.stop()
		},
		"with a ledger": func(c *cluster, s Subscription) {
			metadata, _ := ledger{mark: 3, epoch: -1, unclean: true}.encode(0, maxLedger)
			c.commitAs(s, 0, 3, metadata)
		},
		"prepared": func(c *cluster, s Subscription) { require.NoError(c.t, s.Prepare(c.ctx(), settle.Options{})) },
	} {
		t.Run(name, func(t *testing.T) {
			if name != "consumed" {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(1)
			s.FromNow = true
			c.fill(s.Topic, 0, 0, 3)
			start(c, s)
			added := c.addPartition(s.Topic, 1)
			s.Broker = c.broker()
			require.NoError(t, s.Prepare(c.ctx(), settle.Options{}))
			assert.Equal(t, len(added), c.unfinished(s))
			v := c.serve(s, settle.Options{}, acknowledge)
			c.awaitCommitted(s, 1, 10)
			assert.ElementsMatch(t, added, v.handled())
		})
	}
}

func TestFromNow_ReplaysNothingInAnExistingGroupOrAnAddedTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.FromNow = true
	other := c.topic(1)
	c.fill(s.Topic, 0, 0, 3)
	c.fill(s.Topic, 1, 0, 3)
	c.fill(other, 0, 0, 3)
	c.commitAs(s, 0, 2, "") // the other client has never committed partition 1
	assert.Equal(t, []string{"0/2"}, c.drain(&s, settle.Options{}, 0))

	s.Topics = []string{s.Topic, other}
	s.Topic = ""
	assert.Empty(t, c.drain(&s, settle.Options{}, 0))
}

func TestFromNow_ReplaysNothingOnAPartitionThatAnotherClientOwned(t *testing.T) {
	services.Extended(t)
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(2)
		s.FromNow = true
		s.Protocol = protocol
		c.fill(s.Topic, 0, 0, 3)
		c.fill(s.Topic, 1, 0, 3)
		other := c.client(kgo.ConsumerGroup(s.Group), kgo.ConsumeTopics(s.Topic), kgo.DisableAutoCommit(),
			kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd()), kgo.HeartbeatInterval(200*time.Millisecond))
		c.eventually("the other client has joined", func() bool { _, generation := other.GroupMetadata(); return generation > 0 })
		first := c.serve(s, settle.Options{}, acknowledge)
		first.awaitPartitions(1)
		first.stop()
		other.Close()

		assert.Empty(t, first.handled())
		assert.Empty(t, c.drain(&s, settle.Options{}, 0), "a later member")
	})
}

// metadataHook is called after each metadata response.
type metadataHook func()

func (h metadataHook) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == kmsg.Metadata.Int16() {
		h()
	}
}

func TestOpen_WaitsForANewTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var responses atomic.Int32
	created := newGate()
	defer created.open()
	s := Subscription{Topic: uniqueName(), Group: c.group()}
	s.Broker = c.broker(func(config *Config) {
		config.ClientOptions = []kgo.Opt{kgo.WithHooks(metadataHook(func() {
			responses.Add(1)
			<-created.opened
		}))}
	})
	rt := &settle.Runtime{Logger: discard, StartTimeout: patience}
	rt.Handle(&s, acknowledge, settle.Options{})
	c.runUntilCleanup(rt.Run)
	c.eventually("the broker has answered that the topic is missing", func() bool { return responses.Load() > 0 })
	c.createTopic(s.Topic, 1)
	created.open()
	c.awaitCommitted(s, 0, 0)
}
