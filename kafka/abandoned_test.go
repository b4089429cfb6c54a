package kafka

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// stuckPartition is a publisher whose topic has two partitions. Partition 0 confirms nothing until
// recovered is set.
type stuckPartition struct {
	*Publisher
	c         *cluster
	timedOut  atomic.Bool // a request for partition 0 has failed, so the library cannot drop its records
	recovered atomic.Bool
	placed    atomic.Int64 // records that the library has buffered in a partition, or has failed
}

func (s *stuckPartition) OnProduceRecordPartitioned(*kgo.Record, int32) { s.placed.Add(1) }

func (s *stuckPartition) OnProduceRecordUnbuffered(_ *kgo.Record, err error) {
	if err != nil {
		s.placed.Add(1)
	}
}

// newStuckPartition abandons the record "first". With leaderless, partition 0 then loses its leader.
func newStuckPartition(c *cluster, leaderless bool, options ...kgo.Opt) *stuckPartition {
	s := &stuckPartition{c: c, Publisher: &Publisher{Topic: c.topic(2)}}
	topics, err := c.admin.ListTopics(c.ctx(), s.Topic)
	require.NoError(c.t, err)
	failing := rewritingAll(func(response kmsg.Response) {
		if s.recovered.Load() {
			return
		}
		switch r := response.(type) {
		case *kmsg.ProduceResponse:
			for _, topic := range r.Topics {
				for i, p := range topic.Partitions {
					if p.Partition == 0 && (topic.Topic == s.Topic || topic.TopicID == topics[s.Topic].ID) {
						topic.Partitions[i].ErrorCode = kerr.RequestTimedOut.Code
						s.timedOut.Store(true)
					}
				}
			}
		case *kmsg.MetadataResponse:
			for _, topic := range r.Topics {
				for i, p := range topic.Partitions {
					if p.Partition == 0 && *topic.Topic == s.Topic && leaderless && s.timedOut.Load() {
						topic.Partitions[i].ErrorCode = kerr.LeaderNotAvailable.Code
						topic.Partitions[i].Leader = -1
					}
				}
			}
		}
	}, kmsg.Produce, kmsg.Metadata)
	s.Broker = c.broker(func(config *Config) {
		config.ClientOptions = append(options, kgo.WithHooks(s), kgo.MetadataMinAge(50*time.Millisecond),
			kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))
	}, through(c.seeds[0], failing))
	s.abandon(s.timedOut.Load, settle.Message{Key: keyFor(0), Body: []byte("first")})
	return s
}

// keyFor returns a key that selects one of two partitions.
func keyFor(partition int) string {
	partitioner := defaultPartitioner.ForTopic("").(kgo.TopicBackupPartitioner)
	for i := 0; ; i++ {
		if key := strconv.Itoa(i); partitioner.PartitionByBackup(&kgo.Record{Key: []byte(key)}, 2, nil) == partition {
			return key
		}
	}
}

// series returns n messages with a key, and their bodies.
func series(key, prefix string, n int) (msgs []settle.Message, bodies []string) {
	for i := range n {
		bodies = append(bodies, prefix+strconv.Itoa(i))
		msgs = append(msgs, settle.Message{Key: key, Body: []byte(bodies[i])})
	}
	return msgs, bodies
}

// begin publishes in the background, and returns once the library has placed every record.
func (s *stuckPartition) begin(ctx context.Context, msgs ...settle.Message) <-chan error {
	want := s.placed.Load() + int64(len(msgs))
	result := make(chan error, 1)
	go func() { result <- s.Publish(ctx, msgs...) }()
	s.c.eventually("the library has placed the records", func() bool { return s.placed.Load() >= want })
	return result
}

// abandon publishes, and cancels the call once a condition holds.
func (s *stuckPartition) abandon(when func() bool, msgs ...settle.Message) {
	ctx, cancel := context.WithCancel(s.c.ctx())
	defer cancel()
	result := s.begin(ctx, msgs...)
	s.c.eventually("the call may be cancelled", when)
	cancel()
	err := <-result
	require.ErrorIs(s.c.t, err, settle.ErrUnconfirmed)
	require.False(s.c.t, settle.IsPermanent(err))
}

func immediately() bool { return true }

func (s *stuckPartition) stored(partition int32) []string {
	return valuesOf(slices.DeleteFunc(s.c.records(s.Topic), func(r *kgo.Record) bool { return r.Partition != partition }))
}

func TestPublisher_AbandonedRecordsBlockOnlyTheirPartition(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		leaderless bool
		options    []kgo.Opt
		imported   int
	}{
		"no leader":                       {leaderless: true, imported: abandonedAllowance},
		"no confirmation":                 {imported: abandonedAllowance},
		"a limited buffer":                {leaderless: true, options: []kgo.Opt{kgo.MaxBufferedRecords(50)}},
		"more than the library's default": {leaderless: true, imported: 49_999},
	} {
		t.Run(name, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			c := newCluster(t)
			s := newStuckPartition(c, test.leaderless, test.options...)
			imported, importedBodies := series(keyFor(0), "imported", test.imported)
			if imported != nil {
				s.abandon(immediately, imported...)
			}
			require.NoError(t, s.Publish(c.ctx(), settle.Message{To: c.topic(1)}), "another topic")

			for range 3 {
				dropped, _ := series(keyFor(0), "dropped", 100)
				s.abandon(immediately, dropped...)
			}
			c.eventually("the library holds no further records", func() bool {
				return s.Broker.producer.current.BufferedProduceRecords() == int64(1+test.imported)
			})

			waiting, waitingBodies := series(keyFor(0), "waiting", 100)
			result := s.begin(c.ctx(), waiting...)
			bulk, bulkBodies := series(keyFor(1), "bulk", 3*abandonedAllowance)
			require.NoError(t, s.Publish(c.ctx(), bulk...), "another partition")
			assert.Equal(t, bulkBodies, s.stored(1))
			require.NoError(t, s.Broker.Jobs(s.Topic, "g").Publish(c.ctx(), make([]settle.Message, 10)...), "jobs without a key")

			s.recovered.Store(true)
			require.NoError(t, <-result)
			stored := s.stored(0)
			arrived := max(len(stored)-1-len(waiting), 0) // the library drops abandoned records that it has not sent
			require.LessOrEqual(t, arrived, len(imported))
			assert.Equal(t, slices.Concat([]string{"first"}, importedBodies[:arrived], waitingBodies), stored)
			assert.Zero(t, s.Broker.producer.abandoned.total.Load())
		})
	}
}

func TestPublisher_BlockedPartitionFailsOnlyItsMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := newStuckPartition(c, true, kgo.MaxBufferedRecords(2))
	result := s.begin(t.Context(), settle.Message{Key: keyFor(0)}, settle.Message{Key: keyFor(1)})
	c.eventually("partition 1 has confirmed", func() bool { return s.Broker.producer.current.BufferedProduceRecords() == 1 })
	require.NoError(t, s.Broker.Close(c.ctx()))
	errs := settle.PublishErrors(<-result, 2)
	assert.ErrorIs(t, errs[0], settle.ErrUnconfirmed)
	assert.NoError(t, errs[1])
}

// newTestCall returns the slots of a started call with n records of the topic "orders".
func newTestCall(abandoned *abandonedRecords, n int) (call *sendCall, passed int) {
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: "orders"}
	}
	call = newSendCall(context.Background(), abandoned, records)
	return call, len(call.start(records))
}

func TestSendCall_KeepsItsOrderWhenThePartitionRecovers(t *testing.T) {
	var abandoned abandonedRecords
	partition := partitionChoice{"orders", 0, 1}
	abandoned.add(partition)
	call, _ := newTestCall(&abandoned, 2)
	assert.False(t, call.slots[0].assign(partition))
	abandoned.remove(partition)
	assert.False(t, call.slots[1].assign(partition), "it would overtake the first record")
}

func TestSendCall_BoundsRecordsThatWaitForMetadata(t *testing.T) {
	var abandoned abandonedRecords
	first, _ := newTestCall(&abandoned, 1)
	first.finish(make([]error, 1), func() error { return settle.ErrUnconfirmed })
	_, passed := newTestCall(&abandoned, 1)
	assert.Zero(t, passed)

	assert.False(t, first.slots[0].assign(partitionChoice{"orders", 0, 1}), "it would block the topic from its partition")
	first.slots[0].answer(errHandler)
	_, passed = newTestCall(&abandoned, 1)
	assert.Equal(t, 1, passed)
}
