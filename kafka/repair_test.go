package kafka

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// stopGroup stops the only consumer of a group, and waits until the broker knows.
func (v *service) stopGroup() {
	v.cluster.t.Helper()
	v.stop()
	v.cluster.eventually("the group is empty", func() bool {
		_, err := v.source.readStopped(v.cluster.ctx())
		return err == nil
	})
}

// repair makes a repair that must succeed, and returns the record's body.
func (c *cluster) repair(s Subscription, r Repair) string {
	c.t.Helper()
	m, err := s.Repair(c.ctx(), r)
	require.NoError(c.t, err)
	return string(m.Body)
}

// drainTo acknowledges records until only left are unfinished, and returns the attempt of each body.
func (c *cluster) drainTo(s Subscription, left int) map[string]int {
	c.t.Helper()
	v := c.serve(s, settle.Options{}, acknowledge)
	c.eventually("the due records are finished", func() bool { return c.unfinished(s) <= left })
	v.stopGroup()
	attempts := make(map[string]int)
	for _, d := range v.deliveries() {
		attempts[string(d.Body)] = d.Attempt
	}
	return attempts
}

func TestRepair_ChangesOneRecordAndRepeatsNoOther(t *testing.T) {
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(2)
		s.Protocol = protocol
		dead := c.topic(1)
		user, login := c.user()
		c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationRead)
		c.allow(user, kmsg.ACLResourceTypeTopic, s.Topic, kmsg.ACLOperationRead)
		c.allow(user, kmsg.ACLResourceTypeTopic, dead, kmsg.ACLOperationWrite)
		operator := Subscription{Broker: c.broker(login), Topic: s.Topic, Group: s.Group}
		c.fill(s.Topic, 0, 0, 10)
		c.fill(s.Topic, 1, 0, 90)
		v := c.serve(s, settle.Options{Workers: 1}, delaying("1/0", "1/2", "1/4", "1/6"))
		v.awaitSettled(100)
		bury := Repair{Action: RepairDeadLetter, Topic: s.Topic, Partition: 1, Offset: 2, DeadLetter: dead}
		_, err := operator.Repair(c.ctx(), bury)
		require.ErrorIs(t, err, ErrGroupActive)
		v.stopGroup()
		untouched := c.partitions(s)[1].Waiting[3:]

		assert.Equal(t, "1/0", c.repair(operator, Repair{Action: RepairSkip, Topic: s.Topic, Partition: 1}))
		assert.Equal(t, "1/2", c.repair(operator, bury))
		assert.Equal(t, "1/4", c.repair(operator, Repair{Action: RepairRun, Topic: s.Topic, Partition: 1, Offset: 4}))
		letter := c.awaitDead(s.DeadLetters(dead), 1)[0]
		assert.Equal(t, errOperator.Error(), letter.Cause)
		assert.Equal(t, 1, letter.Attempts)
		for _, d := range v.deliveries() {
			assert.Equal(t, string(d.Body) == "1/2", d.ID == letter.Message.ID)
		}
		require.Equal(t, 1, c.sendBack(s.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{}))
		assert.Equal(t, map[string]int{"1/2": 1, "1/4": 2}, c.drainTo(s, 1))
		assert.Equal(t, untouched, c.partitions(s)[1].Waiting)
	})
}

func TestRepair_SkipsAnUnreadRecordAndKeepsEarlierOnes(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 2)
	foreign := &kgo.Record{Topic: s.Topic}
	addText(foreign, HeaderFor, targetOf("another", s.Topic))
	c.produce(foreign)
	c.fill(s.Topic, 0, 3, 6)
	c.commitAs(s, 0, 1, "")
	c.repair(s, Repair{Action: RepairSkip, Topic: s.Topic, Offset: 4})
	assert.Equal(t, map[string]int{"0/1": 1, "0/3": 1, "0/5": 1}, c.drainTo(s, 0))
}

func TestRepair_UnblocksAnOrderedPartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByPartition = true
	c.fill(s.Topic, 0, 0, 5)
	v := c.serve(s, settle.Options{Workers: 4}, retryInAnHour)
	v.awaitSettled(1)
	v.stopGroup()
	c.repair(s, Repair{Action: RepairSkip, Topic: s.Topic, Offset: 3})
	c.repair(s, Repair{Action: RepairRun, Topic: s.Topic})
	v = c.serve(s, settle.Options{Workers: 4}, acknowledge)
	c.awaitCommitted(s, 0, 5)
	assert.Equal(t, []string{"0/0", "0/1", "0/2", "0/4"}, v.handled())
}

func TestRepair_KeepsCrashCounts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 3)
	want := ledger{mark: 3, unclean: true, unfinished: []progress{{crashes: 4}, {offset: 2, failures: 1, crashes: 3}}}
	metadata, _ := want.encode(time.Now().UnixMilli(), maxLedger)
	c.commitAs(s, 0, 0, metadata)
	c.repair(s, Repair{Action: RepairSkip, Topic: s.Topic})
	c.repair(s, Repair{Action: RepairRun, Topic: s.Topic, Offset: 2})
	want.unfinished = want.unfinished[1:]
	got, _ := decodeLedger(2, c.committed(s, 0).Metadata)
	assert.Equal(t, want, got)
}

// The operator names the retry topic as an ordinary topic, as the command does.
func TestRepair_ChangesCopiesInTheRetryTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	dead := c.topic(1)
	c.fill(s.Topic, 0, 0, 3)
	v := c.serve(s, settle.Options{}, retryInAnHour)
	c.eventually("the copies are listed", func() bool { return len(c.partitions(s)[1].Waiting) == 3 })
	v.stopGroup()
	operator := Subscription{Broker: s.Broker, Topic: s.RetryTopic, Group: s.Group}
	c.commitAs(operator, 0, 0, "") // unread copies keep their counts and delays too
	c.repair(operator, Repair{Action: RepairDeadLetter, Topic: s.RetryTopic, Offset: 2, DeadLetter: dead})
	assert.Equal(t, s.Topic, c.awaitDead(s.DeadLetters(dead), 1)[0].To)
	body := c.repair(s, Repair{Action: RepairRun, Topic: s.RetryTopic, Offset: 1})
	assert.Equal(t, map[string]int{body: 2}, c.drainTo(s, 1))
}

func TestRepair_ChangesNothingAfterAnErrorOrADryRun(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(2)
	dead := c.topic(1)
	c.fill(s.Topic, 0, 0, 1000)
	c.commitAs(s, 0, 1, "")
	c.deleteBefore(s.Topic, 2)
	before := c.committed(s, 0)
	valid := Repair{Action: RepairDeadLetter, Topic: s.Topic, Offset: 2, DeadLetter: dead}
	for want, edit := range map[string]func(*Repair){
		"Repair.Action":           func(r *Repair) { r.Action = 0 },
		"Repair.Topic":            func(r *Repair) { r.Topic = dead },
		"Repair.DeadLetter":       func(r *Repair) { r.Action = RepairSkip },
		"no such partition":       func(r *Repair) { r.Partition = 2 },
		"check the group's name":  func(r *Repair) { r.Partition = 1 },
		"has finished it":         func(r *Repair) { r.Offset = 0 },
		"it was deleted":          func(r *Repair) { r.Offset = 1 },
		"finish earlier ones":     func(r *Repair) { r.Offset = 999 },
		"ends before offset 1000": func(r *Repair) { r.Offset = 1000 },
		"already consumes":        func(r *Repair) { r.DeadLetter = s.Topic },
		"does not exist":          func(r *Repair) { r.DeadLetter = uniqueName() },
		"is compacted":            func(r *Repair) { r.DeadLetter = c.topic(1, "cleanup.policy=compact") },
		"max.message.bytes":       func(r *Repair) { r.DeadLetter = c.topic(1, "max.message.bytes=100") },
	} {
		r := valid
		edit(&r)
		_, err := s.Repair(c.ctx(), r)
		assert.ErrorContains(t, err, want)
	}
	valid.DryRun = true
	assert.Equal(t, "0/2", c.repair(s, valid))
	assert.Equal(t, before, c.committed(s, 0))
	assert.Empty(t, c.records(dead))
}

func TestRepair_ReportsADeadLetterWhoseCommitFailed(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 1)
	c.commitAs(s, 0, 0, "")
	s.Broker = c.broker(through(c.seeds[0], rewriting(kmsg.OffsetCommit, func(response kmsg.Response) {
		response.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode = kerr.UnknownMemberID.Code
	})))
	_, err := s.Repair(c.ctx(), Repair{Action: RepairDeadLetter, Topic: s.Topic, DeadLetter: c.topic(1)})
	assert.ErrorIs(t, err, ErrGroupActive)
	assert.ErrorContains(t, err, "the dead letter was written")
}

func TestCommitStopped_YieldsToOtherClients(t *testing.T) {
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(1)
		s.Protocol = protocol
		c.fill(s.Topic, 0, 0, 1)
		outdated, err := s.readStopped(c.ctx())
		require.NoError(t, err)
		c.serve(s, settle.Options{}, acknowledge)
		c.awaitCommitted(s, 0, 1)
		assert.ErrorContains(t, s.commitStopped(c.ctx(), outdated...), "another client has just committed")
		c.eventually("the broker rejects a current ledger", func() bool {
			current, err := s.readPartitions(c.ctx())
			require.NoError(t, err)
			return errors.Is(s.commitStopped(c.ctx(), current...), ErrGroupActive)
		})
	})
}
