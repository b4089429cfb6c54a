package kafka

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

const uncheckedWarning = "cannot check whether the topic is compacted"

// keyedLetter returns a dead letter of the group "billing" on origin. A nil value is a tombstone.
func keyedLetter(dead, origin, key string, value []byte) *kgo.Record {
	r := &kgo.Record{Topic: dead, Key: []byte(key), Value: value}
	addText(r, settle.HeaderDeadCause, "timeout")
	addText(r, HeaderTopic, origin)
	addText(r, HeaderFor, targetOf("billing", origin))
	return r
}

func (c *cluster) sendBack(q deadletter.Queue, f deadletter.Filter, o deadletter.Options) (done int) {
	c.t.Helper()
	r, err := deadletter.Redrive(c.ctx(), q, f, o)
	require.NoError(c.t, err)
	require.Empty(c.t, r.Refusals)
	return r.Done
}

func (c *cluster) hasTopic(name string) bool {
	c.t.Helper()
	topics, err := c.admin.ListTopics(c.ctx())
	require.NoError(c.t, err)
	return topics.Has(name)
}

// The compacted origin comes after a whole batch of harmless dead letters.
func TestRedrive_IntoCompactedTopicNeedsConfirmation(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	plain := c.topic(1)
	accounts := c.topic(1, "cleanup.policy=compact")
	other := c.topic(1, "cleanup.policy=compact,delete")
	dead := c.topic(1)
	harmless := c.bury(dead, plain, 1, walkBatch+1)
	c.produce(keyedLetter(dead, accounts, "ann", []byte("old")), keyedLetter(dead, accounts, "bob", nil))
	ann := position{0, walkBatch + 1}.String()
	q := c.broker().DeadLetters(dead)

	for name, o := range map[string]deadletter.Options{"origin": {}, "dry run": {DryRun: true}, "destination": {To: other}} {
		r, err := deadletter.Redrive(c.ctx(), q, deadletter.Filter{}, o)
		require.ErrorIs(t, err, deadletter.ErrMayLoseData, name)
		assert.ErrorContains(t, err, "RedriveTopic", name)
		assert.ErrorContains(t, err, "set Filter.AllowLoss", name)
		assert.Zero(t, r.Refused, name)
	}
	edit := deadletter.Edit{Body: []byte("fixed")}
	require.ErrorIs(t, deadletter.RedriveEdited(c.ctx(), q, ann, edit), deadletter.ErrMayLoseData)
	for _, topic := range []string{plain, accounts, other} {
		assert.Empty(t, c.records(topic))
	}
	assert.False(t, c.hasTopic(dead+removedSuffix))

	onlyPlain := deadletter.Filter{Only: func(l *deadletter.Letter) bool { return l.To == plain }}
	assert.Equal(t, len(harmless), c.sendBack(q, onlyPlain, deadletter.Options{}))
	assert.Equal(t, 2, c.sendBack(q, deadletter.Filter{}, deadletter.Options{To: plain, DryRun: true}))
	edit.AllowLoss = true
	require.NoError(t, deadletter.RedriveEdited(c.ctx(), q, ann, edit))
	assert.Equal(t, 1, c.sendBack(q, deadletter.Filter{AllowLoss: true}, deadletter.Options{}))
	assert.Equal(t, []string{"fixed", ""}, valuesOf(c.records(accounts)))
}

func TestRedrive_WarnsIfCompactionCannotBeChecked(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	c.produce(keyedLetter(dead, origin, "ann", []byte("a")), keyedLetter(dead, origin, "bob", []byte("b")))
	user, login := c.user()
	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, dead+removedSuffix, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationCreate)
	c.allow(user, kmsg.ACLResourceTypeTopic, origin, kmsg.ACLOperationWrite)
	log := new(service)
	q := c.broker(login, func(config *Config) { config.Logger = slog.New(slog.NewTextHandler(log, nil)) }).DeadLetters(dead)

	assert.Equal(t, 1, c.sendBack(q, deadletter.Filter{Key: "ann"}, deadletter.Options{}))
	warning := log.logged()
	assert.Contains(t, warning, uncheckedWarning+`" topic=`+origin)
	c.allow(user, kmsg.ACLResourceTypeTopic, origin, kmsg.ACLOperationDescribeConfigs)
	assert.Equal(t, 1, c.sendBack(q, deadletter.Filter{}, deadletter.Options{}))
	assert.Equal(t, warning, log.logged())
	assert.Equal(t, []string{"a", "b"}, valuesOf(c.records(origin)))
}

func TestOpen_WarnsIfCompactionCannotBeChecked(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	user, login := c.user()
	s := Subscription{Broker: c.broker(login), Topic: c.topic(1), Group: c.group(), RetryTopic: c.topic(1), RedriveTopic: c.topic(1)}
	dead := c.topic(1, "cleanup.policy=compact")
	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.RetryTopic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	c.allow(user, kmsg.ACLResourceTypeTopic, s.RedriveTopic, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribeConfigs)
	c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationWrite)

	logged := c.serve(s, settle.Options{DeadLetter: dead}, acknowledge).logged()
	assert.Contains(t, logged, uncheckedWarning)
	assert.Contains(t, logged, " topic="+dead+" risk=")
	assert.Contains(t, logged, " topic="+s.RetryTopic+" risk=")
	assert.NotContains(t, logged, " topic="+s.RedriveTopic+" risk=")
	assert.NotContains(t, logged, " topic="+s.Topic+" risk=")
}

func TestRedrive_ReturnsToTheOriginalPartition(t *testing.T) {
	t.Parallel()
	for name, options := range map[string][]kgo.Opt{"default": nil, "sticky": {kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil))}} {
		t.Run(name, func(t *testing.T) {
			if name != "default" {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			origin := c.topic(3)
			dead := c.topic(1)
			for partition := range 4 { // the last one does not exist
				r := keyedLetter(dead, origin, "ann", fmt.Append(nil, partition))
				addNumber(r, HeaderPartition, int64(partition))
				c.produce(r)
			}
			b := c.broker(func(config *Config) { config.ClientOptions = options })
			require.Equal(t, 4, c.sendBack(b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{}))
			records := c.records(origin)
			require.Len(t, records, 4)
			for _, r := range records {
				if string(r.Value) != "3" {
					assert.Equal(t, string(r.Value), strconv.Itoa(int(r.Partition)))
				}
			}
		})
	}
}

// A tool that knows only the dead-letter topic redrives a record while a newer one with its key runs.
func TestRedriveTopic_KeepsCompactedTopicAndRunsOneRecordPerKey(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2, "cleanup.policy=compact")
	s.OrderByKey = true
	s.RedriveTopic = c.topic(2)
	dead := c.topic(1)
	publish := func(key, value string) {
		c.produce(&kgo.Record{Topic: s.Topic, Partition: 1, Key: []byte(key), Value: []byte(value)})
	}
	var fixed atomic.Bool
	slow := newGate()
	defer slow.open()
	v := c.serve(s, settle.Options{Workers: 4, DeadLetter: dead}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		switch {
		case !fixed.Load():
			return settle.DeadLetter(errHandler)
		case string(d.Body) == "new ann":
			return slow.acknowledge(ctx, d)
		}
		return settle.Ack()
	})
	publish("ann", "old ann")
	v.awaitSettled(1)
	publish("bob", "old bob")
	v.awaitSettled(2)
	fixed.Store(true)
	publish("ann", "new ann")
	v.awaitCalls(3)

	require.Equal(t, 2, c.sendBack(c.broker().DeadLetters(dead), deadletter.Filter{}, deadletter.Options{}))
	v.awaitSettled(3)
	assert.Equal(t, []string{"old ann", "old bob", "new ann", "old bob"}, v.handled())
	slow.open()
	v.awaitSettled(5)
	last := v.deliveries()[4]
	assert.Equal(t, "old ann", string(last.Body))
	assert.Equal(t, v.deliveries()[0].ID, last.ID)
	assert.Empty(t, last.Headers)
	assert.Len(t, c.records(s.Topic), 3)
}

func TestRedriveTopic_IsAssignedWithItsSourcePartitions(t *testing.T) {
	t.Parallel()
	for name, protocol := range map[string]Protocol{"classic": ClassicProtocol, "consumer": ConsumerProtocol} {
		t.Run(name, func(t *testing.T) {
			if protocol == ConsumerProtocol {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			s := c.subscription(3)
			s.OrderByKey = true
			s.RedriveTopic = c.topic(3)
			s.Protocol = protocol
			first := c.serve(s, settle.Options{}, acknowledge)
			first.awaitPartitions(6)
			second := c.serve(s, settle.Options{}, acknowledge)
			pairs := func(v *service) (n int) { // 0 if a partition lacks its counterpart
				session := v.source.session()
				session.mu.Lock()
				defer session.mu.Unlock()
				for _, p := range session.partitions {
					if session.byID[partitionID{s.Topic, p.number}] == nil || session.byID[partitionID{s.RedriveTopic, p.number}] == nil {
						return 0
					}
				}
				return len(session.partitions) / 2
			}
			c.eventually("each consumer has whole pairs", func() bool { return pairs(first)*pairs(second) == 2 })
			first.stop()
			second.awaitPartitions(6)
		})
	}
}

func TestRedriveTopic_IsCheckedAtStart(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	s.OrderByKey = true
	s.RedriveTopic = c.topic(2, "cleanup.policy=compact")
	_, err := c.open(s, "")
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Equal(t, "RedriveTopic", config.Setting)

	s.RedriveTopic = c.topic(1)
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitNotice(settle.NoticeWeakened, "have 1 and 2 partitions")
	v.awaitPartitions(3)
}

func TestRedriveTopic_FollowsTheCurrentSetting(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := Subscription{Broker: c.broker(), Topic: c.topic(1), Group: "billing", RedriveTopic: c.topic(1)}
	former := c.topic(1)
	dead := c.topic(1)
	for key, recorded := range map[string]string{"renamed": former, "unset": former, "deleted": uniqueName()} {
		r := keyedLetter(dead, s.Topic, key, []byte(key))
		addText(r, headerRedriveTopic, recorded)
		c.produce(r)
	}
	c.sendBack(s.DeadLetters(dead), deadletter.Filter{Key: "renamed"}, deadletter.Options{})
	c.sendBack(s.Broker.DeadLetters(dead), deadletter.Filter{Key: "deleted"}, deadletter.Options{})
	unset := s
	unset.RedriveTopic = ""
	c.sendBack(unset.DeadLetters(dead), deadletter.Filter{Key: "unset"}, deadletter.Options{})
	assert.Equal(t, []string{"renamed"}, valuesOf(c.records(s.RedriveTopic)))
	assert.Equal(t, []string{"deleted", "unset"}, valuesOf(c.records(s.Topic)))
	assert.Empty(t, c.records(former))
}
