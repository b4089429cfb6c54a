package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// topicFault makes some one-partition topics of a healthy broker seem unavailable, while it is active.
type topicFault struct {
	kind     string // "leaderless", "full" or "silent"; the last affects all publishes
	topics   []string
	active   atomic.Bool
	ids      sync.Map    // the keys are the IDs of the topics
	rejected atomic.Bool // a publish has failed

	mu       sync.Mutex // guards silenced
	silenced []net.Conn
}

func (f *topicFault) wrap(conn net.Conn) net.Conn {
	return silencingConn{rewritingAll(f.edit, kmsg.Metadata, kmsg.Produce)(conn), f}
}

func (f *topicFault) edit(response kmsg.Response) {
	switch r := response.(type) {
	case *kmsg.MetadataResponse:
		for _, t := range r.Topics {
			if t.Topic == nil || !slices.Contains(f.topics, *t.Topic) {
				continue
			}
			f.ids.Store(t.TopicID, true)
			for i := range t.Partitions {
				if f.kind == "leaderless" && f.active.Load() {
					t.Partitions[i].Leader = -1
					t.Partitions[i].ErrorCode = kerr.LeaderNotAvailable.Code
				}
			}
		}
	case *kmsg.ProduceResponse:
		code := map[string]*kerr.Error{"leaderless": kerr.NotLeaderForPartition, "full": kerr.NotEnoughReplicasAfterAppend}[f.kind]
		for _, t := range r.Topics {
			if _, affected := f.ids.Load(t.TopicID); affected && code != nil && f.active.Load() {
				for i := range t.Partitions {
					t.Partitions[i].ErrorCode = code.Code
				}
				f.rejected.Store(true)
			}
		}
	}
}

func (f *topicFault) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.active.Store(false)
	for _, conn := range f.silenced {
		_ = conn.Close()
	}
}

type silencingConn struct {
	net.Conn
	fault *topicFault
}

func (c silencingConn) Write(request []byte) (int, error) {
	f := c.fault
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.kind == "silent" && f.active.Load() && int16(binary.BigEndian.Uint16(request[4:])) == kmsg.Produce.Int16() {
		f.silenced = append(f.silenced, c.Conn)
		return len(request), nil
	}
	return c.Conn.Write(request)
}

// failTwoOfThree retries one record in an hour, dead-letters the next and acks the third.
func failTwoOfThree(ctx context.Context, d *settle.Delivery) settle.Outcome {
	switch recordOf(d).Offset % 3 {
	case 0:
		return retryInAnHour(ctx, d)
	case 1:
		return settle.DeadLetter(errHandler)
	}
	return settle.Ack()
}

// Far more copies wait than the runtime prefetches.
func TestCopies_UnavailableTopicHoldsUpOnlyItsRecords(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, test := range []struct {
		kind, when string
		reason     string
	}{
		{"leaderless", "at the start", "still being published"},
		{"leaderless", "later", "still being published"},
		{"full", "at the start", "still being published"},
		{"full", "later", "NOT_ENOUGH_REPLICAS"},
		{"silent", "at the start", "still being published"},
		{"silent", "later", "still being published"},
	} {
		t.Run(test.kind+" "+test.when, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			fault := &topicFault{kind: test.kind}
			s := c.jobs(c.broker(through(c.seeds[0], fault.wrap)), c.topic(1))
			options := settle.JobOptions(8, s.DeadLetterName())
			fault.topics = []string{s.RetryTopic, s.RedriveTopic, options.DeadLetter}
			fault.active.Store(test.when == "at the start")
			defer fault.end()
			want := c.fill(s.Topic, 0, 0, 3)
			v := c.serve(*s, options, failTwoOfThree)
			if test.when == "later" {
				c.awaitCommitted(*s, 0, 3)
				fault.active.Store(true)
			}

			want = append(want, c.fill(s.Topic, 0, 3, 300)...)
			v.awaitSettled(100)
			v.awaitNotice(settle.NoticeSettleFailed, test.reason)
			want = append(want, c.fill(s.Topic, 0, 300, 360)...)
			v.awaitSettled(120)
			v.awaitCalls(360)
			assert.Less(t, c.committed(*s, 0).At, int64(4))

			fault.end()
			c.awaitCommitted(*s, 0, 360)
			v.stop()
			assert.ElementsMatch(t, want, v.handled())
			assert.Len(t, c.records(s.RetryTopic), 120)
			assert.Len(t, c.records(options.DeadLetter), 120)
			_, lost := v.notice(settle.NoticeLost, "")
			assert.False(t, lost)
		})
	}
}

func TestCopies_UnconfirmedOneDoesNotBlockARebalance(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	fault := &topicFault{kind: "silent"}
	fault.active.Store(true)
	defer fault.end()
	s := c.subscription(2)
	s.RebalanceTimeout = 20 * time.Minute
	options := settle.Options{DeadLetter: c.topic(1)}
	c.fill(s.Topic, 0, 0, 1)
	c.fill(s.Topic, 1, 0, 1)
	stuck := s
	stuck.Broker = c.broker(through(c.seeds[0], fault.wrap), func(config *Config) { config.OperationTimeout = 3 * time.Second })
	first := c.serve(stuck, options, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errHandler) })
	first.awaitCalls(2)
	c.serve(s, options, acknowledge).awaitSettled(1)
}

func TestCopies_WithdrawnPermissionsHoldUpOnlyTheirRecords(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	user, login := c.user()
	s := c.subscription(1)
	s.Broker = c.broker(login)
	s.RetryTopic = c.topic(1)
	s.RedriveTopic = c.topic(1)
	s.SessionTimeout = 18 * time.Second
	dead := c.topic(1)
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	grant := func() (revokes []func()) {
		for _, topic := range []string{s.RetryTopic, s.RedriveTopic, dead} {
			revokes = append(revokes, c.allow(user, kmsg.ACLResourceTypeTopic, topic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite))
		}
		return revokes
	}
	revokes := grant()
	withdrawn := newGate()
	defer withdrawn.open()
	c.fill(s.RedriveTopic, 0, 0, 1)
	v := c.serve(s, settle.Options{Workers: 4, DeadLetter: dead}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if recordOf(d).Topic == s.RedriveTopic {
			return withdrawn.acknowledge(ctx, d)
		}
		return failTwoOfThree(ctx, d)
	})
	v.awaitCalls(1)
	session := v.source.session()

	for _, revoke := range revokes {
		revoke()
	}
	withdrawn.open()
	v.awaitNotice(settle.NoticeSettleFailed, "a permission on topic")
	v.awaitNotice(settle.NoticeReceiveFailed, "a permission on topic")
	require.Error(t, session.checkTopic(s.RetryTopic, session.topics[s.RetryTopic]))
	c.fill(s.Topic, 0, 0, 3)
	v.awaitNotice(settle.NoticeRefused, dead)
	c.eventually("the ack is committed, and the retry waits in the ledger", func() bool {
		commit := c.committed(s, 0)
		l, _ := decodeLedger(commit.At, commit.Metadata)
		return l.mark == 3 && len(l.unfinished) == 2 && l.unfinished[0].failures == 1
	})

	grant()
	c.fill(s.RedriveTopic, 0, 1, 2)
	v.awaitSettled(5)
	assert.Len(t, v.handled(), 5)
	assert.Len(t, c.records(dead), 1)
	assert.Same(t, session, v.source.session())
}

func TestPublisher_LargeRecordWaitsOnlyForItsOwnTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	fault := &topicFault{kind: "full", topics: []string{c.topic(1)}}
	fault.active.Store(true)
	b := c.broker(through(c.seeds[0], fault.wrap))
	large := settle.Message{Body: make([]byte, soloSize)}
	stuck := make(chan error, 1)
	go func() { stuck <- (&Publisher{Broker: b, Topic: fault.topics[0]}).Publish(t.Context(), large) }()
	c.eventually("the first record waits", fault.rejected.Load)
	assert.NoError(t, (&Publisher{Broker: b, Topic: c.topic(1)}).Publish(c.ctx(), large))
	assert.Empty(t, stuck)
	fault.end()
	assert.NoError(t, <-stuck)
}

func TestCreateTopics_SuggestedCommandKeepsTheSourceLimits(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	user, login := c.user()
	s := c.jobs(c.broker(login), c.topic(1, "max.message.bytes=5000000"))
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead, kmsg.ACLOperationDescribeConfigs)
	for _, topic := range []string{s.RetryTopic, s.RedriveTopic} {
		c.allow(user, kmsg.ACLResourceTypeTopic, topic, kmsg.ACLOperationDescribe)
	}
	_, err := c.open(*s, "")
	assert.ErrorContains(t, err, "--config min.insync.replicas=1 --config max.message.bytes=5016384")
}

// A denied commit proves no membership, so a probe of only the retry topic would let the fence end the session.
func TestProbe_CommitsASourcePartition(t *testing.T) {
	t.Parallel()
	b, err := New(Config{Brokers: []string{"127.0.0.1:9092"}}) // it never connects
	require.NoError(t, err)
	defer func() { assert.NoError(t, b.Close(t.Context())) }()
	c := newConsumer(b.Jobs("orders", "billing"), settle.Registration{}, map[string]*topicInfo{"retry": {holdsCopies: true}, "orders": {}})
	c.addPartition(partitionID{"retry", 0}, ledger{})
	c.addPartition(partitionID{"orders", 0}, ledger{})
	snapshots := c.takeSnapshots()
	assert.Equal(t, "orders", snapshots[len(snapshots)-1].partition.topic)
}

func TestDepth_FailsInsteadOfOmittingALeaderlessTopic(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	dead := c.topic(1)
	c.createTopic(dead+removedSuffix, 1, "cleanup.policy=compact")
	for name, topic := range map[string]string{"retry": s.RetryTopic, "dead letters": dead, "markers": dead + removedSuffix} {
		t.Run(name, func(t *testing.T) {
			if name != "retry" {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			fault := &topicFault{kind: "leaderless", topics: []string{topic}}
			fault.active.Store(true)
			s := s
			s.Broker = c.broker(through(c.seeds[0], fault.wrap), func(config *Config) { config.OperationTimeout = time.Second })
			c.eventually("the depth names the cause", func() bool {
				_, err := s.Depth(c.ctx(), dead)
				require.Error(t, err)
				return errors.Is(err, kerr.LeaderNotAvailable)
			})
			fault.end()
			c.eventually("the depth is available", func() bool {
				_, err := s.Depth(c.ctx(), dead)
				return err == nil
			})
		})
	}
}
