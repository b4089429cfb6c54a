package pulsar

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// A topic that is deleted by force under its consumer: that is said, once, and that what was in it is gone. It is
// made again, and work goes on.
func TestADeletedTopicIsSaid(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		service    services.Service
		partitions int
	}{
		"one": {services.Pulsar, 0}, "in partitions": {services.Pulsar, 3},
		"one, on 3.0": {services.Pulsar30, 0}, "in partitions, on 3.0": {services.Pulsar30, 3},
	} {
		t.Run(name, func(t *testing.T) {
			v := serverOf(t, c.service)
			partitions := c.partitions
			topic := v.topic(partitions, subscriptionName)
			b := v.broker()
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
			publish(t, &Publisher{Broker: b, Topic: topic}, "before")
			await(t, "it is not handled", func() bool { return j.ackedOf([]string{"before"}) == 1 })
			opened := j.noticed(settle.NoticeOpened)
			v.remove(topic, partitions)
			await(t, "it does not go on", func() bool { return j.noticed(settle.NoticeOpened) > opened })
			publish(t, &Publisher{Broker: b, Topic: topic}, "after")
			await(t, "work does not go on", func() bool { return j.ackedOf([]string{"after"}) == 1 })
			r.stop()
			said := 0
			for _, n := range j.noticesOf(settle.NoticeWeakened) {
				if strings.Contains(n.Err.Error(), "was deleted") {
					said++
				}
			}
			assert.Positive(t, said)
			if partitions == 0 { // they go one by one, and a session may open on what is left
				assert.Equal(t, 1, said)
			}
		})
	}
}

// While it deletes a topic the broker is not ready for it. That moment is too short to be met at will, so its answers stand here as 3.0.2 gave them.
func TestALookAtATopicWaitsUntilTheBrokerIsReady(t *testing.T) {
	notReady := &wire.ServerError{Code: wire.ServiceNotReady, Message: "Topic is temporarily unavailable"}
	gone := &wire.ServerError{Code: wire.TopicNotFound, Message: "Topic does not exist"}
	last := func(answers ...error) error {
		return whenReady(context.Background(), time.Minute, func() (err error) {
			err = answers[0]
			if len(answers) > 1 {
				answers = answers[1:]
			}
			return err
		})
	}
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, gone, last(notReady, notReady, gone, nil))
		assert.Equal(t, io.EOF, last(io.EOF, nil), "a broker that is gone is waited for by who opens")
		assert.Equal(t, notReady, last(notReady), "a look keeps no session from opening for ever")
	})
}

// A subscription that is deleted under its consumer is made anew, and that is said, with where it begins.
func TestADeletedSubscriptionIsSaid(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		service    services.Service
		partitions int
		fromNow    bool
		says       string
	}{
		"one":                   {services.Pulsar, 0, false, "the oldest message"},
		"in partitions":         {services.Pulsar, 2, true, "from now on"},
		"one, on 3.0":           {services.Pulsar30, 0, true, "from now on"},
		"in partitions, on 3.0": {services.Pulsar30, 2, false, "the oldest message"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, c.service)
			topic := v.topic(c.partitions, subscriptionName)
			b := v.broker()
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, FromNow: c.fromNow}, ack, settle.Options{})
			opened := j.noticed(settle.NoticeOpened)
			parts, err := v.raw.TopicPartitions(topic)
			require.NoError(t, err)
			for _, part := range parts {
				v.do(http.MethodDelete, path(part)+"/subscription/"+subscriptionName+"?force=true", nil)
			}
			await(t, "it does not go on", func() bool { return j.noticed(settle.NoticeOpened) > opened })
			// The session can reopen between two deletions. With FromNow, a partition then skips messages
			// until the session has reopened again.
			await(t, "work does not go on", func() bool {
				publish(t, &Publisher{Broker: b, Topic: topic}, "after")
				return j.ackedOf([]string{"after"}) == 1
			})
			r.stop()
			said := j.noticesOf(settle.NoticeWeakened)
			require.NotEmpty(t, said)
			assert.LessOrEqual(t, len(said), len(parts))
			assert.ErrorContains(t, said[0].Err, c.says)
		})
	}
}

// The subscription that keeps the dead letters has no consumer, and the broker, or somebody, may delete it. It is made again, and
// that is told.
func TestDeadLettersAreKeptAgain(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, "")
	b := v.broker()
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.DeadLetter(errFault)
	}, settle.Options{MaxAttempts: 2, DeadLetter: dead})
	v.do(http.MethodDelete, path(dead)+"/subscription/"+subscriptionName+"?force=true", nil)
	await(t, "nobody is told", func() bool { return j.noticed(settle.NoticeWeakened) == 1 })
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	await(t, "it does not die", func() bool { return j.settlements("m") == 1 })
	r.stop()
	v.unload(dead)
	letters, _, err := deadletter.List(soon(t), b.DeadLetters(dead, subscriptionName), deadletter.Query{})
	require.NoError(t, err)
	assert.Len(t, letters, 1)
}

// A topic that the broker does not make by itself: the service waits for it, says what is missing, and
// goes on when somebody has made it.
func TestADeletedTopicIsWaitedFor(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(false, true)
	topic := space + "/orders"
	v.do(http.MethodPut, path(topic), nil)
	v.do(http.MethodPost, "namespaces/"+space+"/autoTopicCreation", map[string]any{"allowAutoTopicCreation": false})
	b := v.broker()
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	v.remove(topic, 0)
	var config *settle.ConfigError
	await(t, "nobody is told what is missing", func() bool {
		failed := j.noticesOf(settle.NoticeFailed)
		return len(failed) > 0 && errors.As(failed[0].Err, &config)
	})
	assert.Contains(t, config.Reason, "does not exist")
	v.do(http.MethodPut, path(topic), nil)
	publish(t, &Publisher{Broker: b, Topic: topic}, "after")
	await(t, "work does not go on", func() bool { return j.ackedOf([]string{"after"}) == 1 })
	r.stop()
}

// A topic that is unloaded was not deleted, and nobody says so.
func TestAnUnloadedTopicWasNotDeleted(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	v.unload(topic)
	await(t, "it does not go on", func() bool { return j.noticed(settle.NoticeOpened) > 1 })
	r.stop()
	assert.Zero(t, j.noticed(settle.NoticeWeakened))
}
