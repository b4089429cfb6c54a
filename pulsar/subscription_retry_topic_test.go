package pulsar

import (
	"context"
	"net/http"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// jobs returns the result of Broker.Jobs, whose added topics are deleted when the test ends.
func (v *server) jobs(topic string) *Subscription { return v.jobsOn(v.broker(), topic) }

// newJobs is like jobs, for a new topic and the given broker.
func (v *server) newJobs(b *Broker) *Subscription { return v.jobsOn(b, v.topic(0, subscriptionName)) }

func (v *server) jobsOn(b *Broker, topic string) *Subscription {
	s := b.Jobs(topic, subscriptionName)
	added := []string{s.RetryTopic, s.DeadLetterName(), s.DeadLetterName() + crashLogSuffix}
	v.t.Cleanup(func() {
		for _, topic := range added {
			v.remove(topic, 0)
		}
	})
	return s
}

// storeRetry retries a delivery, and waits until its copy is confirmed.
func storeRetry(t *testing.T, c *consumer, d *settle.Delivery, delay time.Duration) {
	t.Helper()
	await(t, "the retry was not stored", func() bool {
		batch := []settle.Settlement{{Delivery: d, Verdict: settle.Verdict{Action: settle.ActionRetry, Delay: delay}}}
		c.Settle(testContext(t), batch)
		return batch[0].Err == nil
	})
}

func topicOfDelivery(d *settle.Delivery) string { return d.Native.(*delivery).native.Topic() }

func TestRetryTopic_RejectsInvalidSettings(t *testing.T) {
	b, err := New(Config{URL: "pulsar://localhost:6650"})
	require.NoError(t, err)
	defer b.Close(t.Context())
	for retryTopic, want := range map[string]string{
		"a/b":                   "invalid topic",
		"public/default/orders": "already consumes",
		"retries-partition-0":   "is a partition",
		"dead":                  "would loop",
	} {
		s := b.Jobs("orders", "billing")
		s.RetryTopic = retryTopic
		assert.ErrorContains(t, s.Check(settle.Registration{MaxAttempts: 2, DeadLetter: "dead"}), want)
	}
	s := b.Jobs("orders", "billing")
	s.Broadcast = true
	assert.ErrorContains(t, s.Check(settle.Registration{}), "remove RetryTopic")
}

func TestRetryTopic_CanBeAddedAndRemovedWhileCopiesWait(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	added := v.jobs(topic)
	removed := durable(added.Broker, "")
	removed.Topics = []string{topic, added.RetryTopic}
	v.publishBatch(topic, []string{"m"})
	var got []*settle.Delivery
	for i, s := range []*Subscription{durable(added.Broker, topic), added, removed} {
		c := open(t, s, newJournal())
		got = append(got, take(t, c, 1)...)
		assert.Equal(t, i+1, got[i].Attempt)
		assert.Equal(t, got[0].ID, got[i].ID)
		storeRetry(t, c, got[i], 200*time.Millisecond)
		closeSession(t, c)
	}
	assert.Equal(t, path(added.RetryTopic), path(topicOfDelivery(got[2])))
}

func TestRetryTopic_CountsOnceInDepth(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	s := v.jobs(topic)
	s.Topic = ""
	s.TopicPattern = topic + ".*" // also the name of the retry topic
	v.publishBatch(topic, []string{"m"})
	depthIsOne := func() bool {
		depth, err := s.Depth(testContext(t), "")
		return err == nil && depth.Unsettled != nil && *depth.Unsettled == 1
	}
	await(t, "the depth is unknown while the retry topic is missing", depthIsOne)
	c := open(t, s, newJournal())
	storeRetry(t, c, take(t, c, 1)[0], time.Hour)
	await(t, "the message is still on its topic", func() bool {
		left, err := v.remaining(topic, profile{})
		return err == nil && left == 0
	})
	await(t, "the depth does not include the copy", depthIsOne)
}

func TestRetryTopic_KeepsSchema(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.namespace(true, true) + "/orders"
	v.do(http.MethodPut, path(topic), nil)
	v.publishOrders(topic, client.NewAvroSchema(orderOne, nil), "old")
	v.publishOrders(topic, client.NewAvroSchema(orderTwo, nil)) // becomes the retry topic's first version
	s := v.jobs(topic)
	c := open(t, s, newJournal())
	d := take(t, c, 1)[0]
	for range 2 {
		storeRetry(t, c, d, 0)
		d = take(t, c, 1)[0]
		require.Equal(t, path(s.RetryTopic), path(topicOfDelivery(d)))
		schema, err := s.Broker.schema(testContext(t), topicOfDelivery(d), d.Native.(*delivery).native.SchemaVersion())
		require.NoError(t, err)
		assert.NotContains(t, schema.info.Schema, "Count")
	}
}

func TestRetryTopic_TakesOlderDeadLettersOnceSubscribed(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, "")
	s := v.jobs(topic)
	publish(t, &Publisher{Broker: s.Broker, Topic: topic}, "early", "late")
	j := newJournal()
	reject := func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }
	before := run(t, j, durable(s.Broker, topic), reject, settle.Options{MaxAttempts: 2, DeadLetter: dead})
	j.awaitSettled(t, "early", "late")
	before.stop()
	redrive := func(body string) {
		only := func(l *deadletter.Letter) bool { return string(l.Message.Body) == body }
		_, err := deadletter.Redrive(testContext(t), s.DeadLetters(dead), deadletter.Filter{Only: only}, deadletter.Options{})
		require.NoError(t, err)
	}

	redrive("early")
	c := open(t, s, newJournal())
	assert.Equal(t, path(topic), path(topicOfDelivery(take(t, c, 1)[0])))
	redrive("late")
	assert.Equal(t, path(s.RetryTopic), path(topicOfDelivery(take(t, c, 1)[0])))
}
