package pulsar

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// A topic is force-deleted while it is consumed. The source warns that its messages are gone, and
// consumption resumes on the recreated topic.
func TestDeletedTopic_IsReported(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		service    services.Service
		partitions int
	}{
		"one": {services.Pulsar, 0}, "in partitions": {services.Pulsar, 3},
		"one, on 3.0": {services.Pulsar30, 0}, "in partitions, on 3.0": {services.Pulsar30, 3},
	} {
		t.Run(name, func(t *testing.T) {
			if c.partitions > 0 {
				services.Extended(t)
			}
			v := serverOf(t, c.service)
			partitions := c.partitions
			topic := v.topic(partitions, subscriptionName)
			b := v.broker()
			j := newJournal()
			r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
			publish(t, &Publisher{Broker: b, Topic: topic}, "before")
			await(t, "the message was not handled", func() bool { return j.ackedOf([]string{"before"}) == 1 })
			opened := j.noticeCount(settle.NoticeOpened)
			v.remove(topic, partitions)
			await(t, "the session was not reopened", func() bool { return j.noticeCount(settle.NoticeOpened) > opened })
			publish(t, &Publisher{Broker: b, Topic: topic}, "after")
			await(t, "consumption did not resume", func() bool { return j.ackedOf([]string{"after"}) == 1 })
			r.stop()
			warnings := 0
			for _, n := range j.noticesOf(settle.NoticeWeakened) {
				if strings.Contains(n.Err.Error(), "was deleted") {
					warnings++
				}
			}
			assert.Positive(t, warnings)
			if partitions == 0 { // partitions are deleted one by one, so a session may reopen and warn in between
				assert.Equal(t, 1, warnings)
			}
		})
	}
}

// The broker responds with ServiceNotReady while it deletes a topic. That moment is too short to
// reproduce, so the test replays the responses of Pulsar 3.0.2.
func TestWhenReady_RetriesWhileBrokerIsNotReady(t *testing.T) {
	services.Extended(t)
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
		assert.Equal(t, io.EOF, last(io.EOF, nil), "a connection error is returned, because Open retries it")
		assert.Equal(t, notReady, last(notReady), "the retries end at the timeout")
	})
}

// lockedSubscription lets a test delay the next session.
type lockedSubscription struct {
	*Subscription
	mu sync.Mutex
}

func (s *lockedSubscription) Open(ctx context.Context, reg settle.Registration) (settle.Consumer, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Subscription.Open(ctx, reg)
}

// withoutOpen blocks Open while f runs.
func (s *lockedSubscription) withoutOpen(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// A subscription is deleted while it is consumed. It is recreated, and a warning says where it
// starts.
func TestDeletedSubscription_IsReported(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct {
		service    services.Service
		partitions int
		fromNow    bool
		wantText   string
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
			source := &lockedSubscription{Subscription: &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, FromNow: c.fromNow}}
			r := run(t, j, source, ack, settle.Options{})
			opened := j.noticeCount(settle.NoticeOpened)
			parts, err := v.raw.TopicPartitions(topic)
			require.NoError(t, err)
			// The broker disconnects the consumer before it deletes the subscription. A session that
			// reopens in between cannot detect the deletion.
			source.withoutOpen(func() {
				for _, part := range parts {
					v.do(http.MethodDelete, path(part)+"/subscription/"+subscriptionName+"?force=true", nil)
				}
			})
			await(t, "the session was not reopened", func() bool { return j.noticeCount(settle.NoticeOpened) > opened })
			publish(t, &Publisher{Broker: b, Topic: topic}, "after")
			await(t, "consumption did not resume", func() bool { return j.ackedOf([]string{"after"}) == 1 })
			r.stop()
			warnings := j.noticesOf(settle.NoticeWeakened)
			require.NotEmpty(t, warnings)
			assert.LessOrEqual(t, len(warnings), len(parts))
			assert.ErrorContains(t, warnings[0].Err, c.wantText)
		})
	}
}

// The dead-letter subscription has no consumer, so the broker or an operator may delete it. The
// source recreates it and warns.
func TestDeletedDeadLetterSubscription_IsRecreated(t *testing.T) {
	services.Extended(t)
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
	await(t, "no notice was sent", func() bool { return j.noticeCount(settle.NoticeWeakened) == 1 })
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	await(t, "the message was not dead-lettered", func() bool { return j.settlements("m") == 1 })
	r.stop()
	v.unload(dead)
	letters, _, err := deadletter.List(testContext(t), b.DeadLetters(dead, subscriptionName), deadletter.Query{})
	require.NoError(t, err)
	assert.Len(t, letters, 1)
}

// A topic is deleted where automatic creation is off. The source reports the missing topic, and
// resumes once it is created again.
func TestDeletedTopic_WaitsForRecreation(t *testing.T) {
	services.Extended(t)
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
	await(t, "the missing topic was not reported", func() bool {
		failed := j.noticesOf(settle.NoticeFailed)
		return len(failed) > 0 && errors.As(failed[0].Err, &config)
	})
	assert.Contains(t, config.Reason, "does not exist")
	v.do(http.MethodPut, path(topic), nil)
	publish(t, &Publisher{Broker: b, Topic: topic}, "after")
	await(t, "consumption did not resume", func() bool { return j.ackedOf([]string{"after"}) == 1 })
	r.stop()
}

func TestUnloadedTopic_IsNotReportedAsDeleted(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	v.unload(topic)
	await(t, "the session was not reopened", func() bool { return j.noticeCount(settle.NoticeOpened) > 1 })
	r.stop()
	assert.Zero(t, j.noticeCount(settle.NoticeWeakened))
}

// The broker removes the subscription of a check after it has responded. A subscription that is joined
// meanwhile can lose its cursor.
func TestDeletedSubscription_IsNotRecreatedRightAfterItsCheck(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	var checked, joined atomic.Pointer[time.Time]
	url := mockProxy{to: v, observe: func(kind uint64, request wire.Fields) {
		switch {
		case kind != commandSubscribe:
		case isNonDurable(request):
			checked.CompareAndSwap(nil, new(time.Now()))
		case checked.Load() != nil:
			joined.CompareAndSwap(nil, new(time.Now()))
		}
	}}.listen(t)
	b := v.broker(func(c *Config) { c.URL = url })
	source := &lockedSubscription{Subscription: &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}}
	r := run(t, newJournal(), source, ack, settle.Options{})
	source.withoutOpen(func() {
		v.do(http.MethodDelete, path(topic)+"/subscription/"+subscriptionName+"?force=true", nil)
	})
	await(t, "the subscription was not recreated", func() bool { return joined.Load() != nil })
	r.stop()
	assert.GreaterOrEqual(t, joined.Load().Sub(*checked.Load()), typePause)
}
