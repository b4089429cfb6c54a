package pulsar

import (
	"context"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// One message of a batch always fails. It is dead-lettered, and the others are handled once.
func TestBatch_DeadLettersOnlyTheFailingMessage(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	all := numbered(20)
	v.publishBatch(topic, all)
	options := settle.Options{Workers: 4, MaxAttempts: 3, DeadLetter: topic + "-dead"}
	t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, failing(j, map[string]int{all[7]: 99}), options)
	await(t, "not every message was settled", func() bool { return j.ackedOf(all) == 19 && j.settlements(all[7]) == 3 })
	r.stop()
	for _, name := range all {
		if name == all[7] {
			assert.Equal(t, []int{1, 2, 3}, j.attemptsOf(name))
		} else {
			assert.Equal(t, []int{1}, j.attemptsOf(name), name)
		}
	}
	dead, err := v.deadLetters(options.DeadLetter)
	require.NoError(t, err)
	require.Len(t, dead, 1)
	assert.Equal(t, all[7], string(dead[0].Body))
	v.awaitEmptyBacklog(topic)
}

// Half of a batch is acknowledged, and the next session receives only the other half. This needs a
// broker that tracks acks by batch index, as the test server does.
func TestBatch_RedeliversOnlyUnackedMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	all := numbered(10)
	v.publishBatch(topic, all)
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
	c := open(t, s, newJournal())
	for i, d := range take(t, c, 10) {
		require.Greater(t, d.Native.(*delivery).native.ID().BatchSize(), int32(1), "they were not published as a batch")
		if i%2 == 0 {
			require.NoError(t, settleAs(c, d, settle.ActionAck))
		}
	}
	closeSession(t, c)
	c = open(t, s, newJournal())
	for i, d := range take(t, c, 5) {
		assert.Equal(t, all[2*i+1], string(d.Body))
		assert.NoError(t, settleAs(c, d, settle.ActionAck))
	}
	v.awaitEmptyBacklog(topic)
}

// Messages of one batch that are settled together are acknowledged with a single ID, and share its
// result. A failed ack is retried with one ID per message. Given an ack set with no message left,
// the client library would acknowledge the whole batch, even if another consumer has it by then.
func TestBatch_AcksWithOneIDAndRetriesIndividually(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	all := numbered(2*pageSize + 6)
	v.publishBatch(topic, all)
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
	c := open(t, s, newJournal())
	var batch []settle.Settlement
	var left []string
	for i, d := range take(t, c, len(all)) {
		require.EqualValues(t, len(all), d.Native.(*delivery).native.ID().BatchSize(), "they were not published as a batch")
		if i%3 == 0 {
			left = append(left, string(d.Body))
			continue
		}
		batch = append(batch, settle.Settlement{Delivery: d, Verdict: settle.Verdict{Action: settle.ActionAck}})
	}
	from := batch[0].Delivery.Native.(*delivery).from
	counting := &countingAcks{Consumer: &failFirstAck{Consumer: from.native}}
	from.native = counting
	c.Settle(testContext(t), batch)
	for _, one := range batch {
		require.ErrorContains(t, one.Err, "MetadataError")
		require.NotErrorIs(t, one.Err, settle.ErrSessionLost)
	}
	assert.Equal(t, 1, counting.ids)
	c.Settle(testContext(t), batch)
	for _, one := range batch {
		require.NoError(t, one.Err)
	}
	assert.Equal(t, 1+len(batch), counting.ids)
	closeSession(t, c)
	c = open(t, s, newJournal())
	for i, d := range take(t, c, len(left)) {
		assert.Equal(t, left[i], string(d.Body))
		assert.NoError(t, settleAs(c, d, settle.ActionAck))
	}
	v.awaitEmptyBacklog(topic)
}

// countingAcks counts the message IDs that are passed to the client library.
type countingAcks struct {
	client.Consumer
	ids int
}

func (f *countingAcks) AckIDList(ids []client.MessageID) error {
	f.ids += len(ids)
	return f.Consumer.AckIDList(ids)
}

// While no consumer is connected, the broker lets a subscription change its type without an error.
func TestSubscription_TypeCanChangeWhileIdle(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	for _, kind := range []Type{Shared, Exclusive, KeyShared} {
		assert.NoError(t, runOnce(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, Type: kind}, settle.Options{}, time.Minute))
	}
}

// Deleting a topic ends the session. Consumption resumes once the topic exists again.
func TestDeletedTopic_EndsSession(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	publish(t, &Publisher{Broker: b, Topic: topic}, "before")
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"before"}) == 1 })
	v.remove(topic, 0)
	await(t, "the session was not reopened", func() bool { return j.noticeCount(settle.NoticeLost) > 0 && j.noticeCount(settle.NoticeOpened) > 1 })
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(ctx, settle.Message{Body: []byte("after")}))
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"after"}) == 1 })
	r.stop()
}

// A partly acknowledged batch is redelivered ahead of a backlog. It must use one slot of the client
// library's queue per remaining message. If the broker sent more than the queue holds, every
// session on the connection would stall, including its acks.
func TestBatch_PartialRedeliveryDoesNotStallConnection(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	other := v.topic(0, subscriptionName)
	b := v.broker()
	all := numbered(200)
	v.publishBatch(topic, all)
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}
	c := open(t, s, newJournal())
	var batch []settle.Settlement
	for i, d := range take(t, c, len(all)) {
		require.EqualValues(t, len(all), d.Native.(*delivery).native.ID().BatchSize(), "they were not published as a batch")
		if i != 70 {
			batch = append(batch, settle.Settlement{Delivery: d, Verdict: settle.Verdict{Action: settle.ActionAck}})
		}
	}
	c.Settle(testContext(t), batch)
	closeSession(t, c)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, all...)
	publish(t, &Publisher{Broker: v.broker(), Topic: other}, "other")

	c = open(t, s, newJournal())
	left := take(t, c, 1)[0]
	assert.Equal(t, all[70], string(left.Body))
	await(t, "the prefetch queue did not fill", func() bool { return len(c.messages) == cap(c.messages) })
	neighbour := open(t, &Subscription{Broker: b, Topic: other, SubscriptionName: subscriptionName}, newJournal())
	d := take(t, neighbour, 1)[0]
	require.NoError(t, settleAs(neighbour, d, settle.ActionAck))
	require.NoError(t, settleAs(c, left, settle.ActionAck))
	for _, d := range take(t, c, len(all)) {
		require.NoError(t, settleAs(c, d, settle.ActionAck))
	}
	v.awaitEmptyBacklog(topic)
}
