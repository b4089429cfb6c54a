package pulsar

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/semaphore"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// setMaxMessageSize sets a topic's message size limit in bytes, and waits until the broker reports
// it.
func (v *server) setMaxMessageSize(topic string, most int) {
	v.do(http.MethodPost, path(topic)+"/maxMessageSize", most)
	await(v.t, "the size limit did not take effect", func() bool {
		answer, err := v.call(http.MethodGet, path(topic)+"/maxMessageSize", nil)
		return err == nil && string(answer) == fmt.Sprint(most)
	})
}

// A message over the topic's size limit fails permanently. Other messages of the same call and of
// later calls are published.
func TestPublish_TopicRejectsOneMessage(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	v.setMaxMessageSize(topic, 1000)
	for name, batch := range map[string]int{"alone": 0, "batches": 2} {
		t.Run(name, func(t *testing.T) {
			if batch == 0 {
				services.Extended(t)
			}
			p := inBatches(v.in(t).broker(), topic, batch)
			large := settle.Message{Body: []byte(strings.Repeat("x", 5000))}
			small := settle.Message{Body: []byte("small")}
			for i, err := range settle.PublishErrors(p.Publish(testContext(t), small, small, large, small, small), 5) {
				if i == 2 {
					assert.True(t, settle.IsPermanent(err), err)
					assert.ErrorContains(t, err, "message size")
				} else {
					assert.NoError(t, err, i)
				}
			}
			assert.NoError(t, p.Publish(testContext(t), small))
		})
	}
}

// One partition rejects an oversized message while all are being written to. Every partition
// accepts later messages.
func TestPublish_PartitionRejectsOneMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(4, "")
	v.setMaxMessageSize(topic, 1000)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	keys := []string{"a", "b", "c", "d"}
	ctx, cancel := context.WithCancel(testContext(t))
	var publishing sync.WaitGroup
	publishing.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			_ = p.Publish(ctx, settle.Message{Key: keys[i%len(keys)], Body: []byte("small")})
		}
	})
	err := p.Publish(testContext(t), settle.Message{Key: "b", Body: []byte(strings.Repeat("x", 5000))})
	assert.True(t, settle.IsPermanent(err), err)
	for _, key := range keys {
		assert.NoError(t, p.Publish(testContext(t), settle.Message{Key: key, Body: []byte("later")}), key)
	}
	cancel()
	publishing.Wait()
}

// A dead letter over the topic's size limit stays unsettled and is reported. The other dead letters
// are written.
func TestDeadLetterTopic_RejectsOneMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	v.setMaxMessageSize(dead, 2000)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	large := strings.Repeat("x", 5000)
	all := numbered(40)
	publish(t, p, large)
	publish(t, p, all...)
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName},
		func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }, settle.Options{Workers: 4, MaxAttempts: 2, DeadLetter: dead})
	await(t, "the other dead letters were not written", func() bool {
		for _, name := range all {
			if j.settlements(name) != 1 {
				return false
			}
		}
		return true
	})
	await(t, "the rejected dead letter was not reported", func() bool { return len(j.noticesOf(settle.NoticeRefused)) > 0 })
	var why *settle.RefusedError
	require.ErrorAs(t, j.noticesOf(settle.NoticeRefused)[0].Err, &why)
	assert.Contains(t, why.Reason, "maxMessageSize")
	assert.NotContains(t, why.Reason, large[:10])
	r.stop()
	assert.Zero(t, j.settlements(large))
}

// Many oversized dead letters are rejected one by one. They delay neither the acks of other
// messages nor the dead letters that fit.
func TestDeadLetterTopic_ManyRejectionsBlockNothing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	v.setMaxMessageSize(dead, 2000)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if strings.HasPrefix(string(d.Body), "fine") {
			return settle.Ack()
		}
		return settle.DeadLetter(errFault)
	}, settle.Options{Workers: 4, Prefetch: 400, MaxAttempts: 2, DeadLetter: dead})
	large := numbered(scaled(40, 200))
	small := numbered(scaled(40, 200))
	for i := range large {
		large[i] += strings.Repeat("x", 5000)
	}
	publish(t, p, slices.Concat(large, small)...)
	for i := range scaled(5, 20) {
		fine := fmt.Sprint("fine ", i)
		publish(t, p, fine)
		awaitFor(t, services.Patience(3*time.Second), "an acknowledgement waits for dead letters", func() bool { return j.ackedOf([]string{fine}) == 1 })
	}
	await(t, "a dead letter that can be written waits for those that cannot", func() bool {
		for _, name := range small {
			if j.settlements(name) != 1 {
				return false
			}
		}
		return true
	})
	assert.Zero(t, j.noticeCount(settle.NoticeLost))
	r.stop()
}

// A message is parked because its dead letter was rejected. AckTimeout does not apply to it, and
// its handler does not run again.
func TestAckTimeout_IgnoresParkedMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	v.setMaxMessageSize(dead, 1000)
	large := strings.Repeat("x", 5000)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	publish(t, p, large)
	j := newJournal()
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, AckTimeout: ackTimeout}
	r := run(t, j, s, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if string(d.Body) == large {
			return settle.DeadLetter(errFault)
		}
		if d.Attempt == 1 {
			elapse(d, ackTimeout)
			<-ctx.Done()
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: dead})
	await(t, "the dead letter was not rejected", func() bool { return j.noticeCount(settle.NoticeRefused) > 0 })
	publish(t, p, "hangs")
	await(t, "the hanging message did not time out and succeed on its retry", func() bool { return j.ackedOf([]string{"hangs"}) == 1 })
	assert.Equal(t, []int{1}, j.attemptsOf(large))
	for _, n := range j.noticesOf(settle.NoticeLeaseLost) {
		assert.Equal(t, "hangs", string(n.Delivery.Body))
	}
	r.stop()
}

// A message is confirmed slowly while the broker rejects other producers' messages. Those
// rejections must not be attributed to it.
func TestSender_SlowMessageIsNotTakenAsRejected(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		b := &Broker{clientLog: clientlib.NewLogger(quiet, nil)}
		b.ctx, b.cancel = context.WithCancel(t.Context())
		s := newSender(b, client.ProducerOptions{Topic: "t", DisableBatching: true})
		b.senders = map[string]*sender{"t": s}
		slow := slowProducer{after: 700 * time.Millisecond}
		for _, s := range []*sender{s, s.isolatedSender()} {
			i := &producerState{producer: slow, pending: make(map[*sendResult]struct{}), window: semaphore.NewWeighted(1)}
			i.ctx, i.cancel = context.WithCancel(t.Context())
			s.current = i
		}
		elsewhere := &wire.ServerError{Code: wire.NotAllowed, Message: msgMessageSize}
		for at := range 10 {
			time.AfterFunc(time.Duration(at)*100*time.Millisecond, func() { b.onRejection(elsewhere) })
		}
		assert.NoError(t, errors.Join(s.deliver(t.Context(), []*client.ProducerMessage{{Payload: []byte("m")}})...))
		time.Sleep(time.Minute)
		b.goroutines.Wait()
	})
}

// The sender never passes the client library more than MaxPendingMessages, because a send that
// waits inside the library can block its connection.
func TestSender_NeverExceedsWindow(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		b := &Broker{clientLog: clientlib.NewLogger(quiet, nil)}
		s := newSender(b, client.ProducerOptions{Topic: "t", DisableBatching: true, MaxPendingMessages: 10})
		var under, most atomic.Int32
		i := &producerState{producer: slowProducer{after: time.Second, under: &under, most: &most}, pending: make(map[*sendResult]struct{}), window: semaphore.NewWeighted(s.window())}
		i.ctx, i.cancel = context.WithCancel(t.Context())
		s.current = i
		msgs := make([]*client.ProducerMessage, 35)
		for i := range msgs {
			msgs[i] = new(client.ProducerMessage)
		}
		assert.NoError(t, errors.Join(s.deliver(t.Context(), slices.Clone(msgs))...))
		assert.EqualValues(t, 10, most.Load())
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		failed := 0
		for _, err := range s.deliver(ctx, slices.Clone(msgs)) {
			if err != nil {
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				failed++
			}
		}
		assert.Equal(t, 25, failed)
		assert.EqualValues(t, 10, most.Load())
		time.Sleep(time.Minute)
		assert.Zero(t, under.Load())
	})
}

// slowProducer confirms each message after a delay.
type slowProducer struct {
	client.Producer
	after       time.Duration
	under, most *atomic.Int32 // current and peak number of unconfirmed messages; nil disables counting
}

func (p slowProducer) SendAsync(_ context.Context, m *client.ProducerMessage, done func(client.MessageID, *client.ProducerMessage, error)) {
	if p.under != nil {
		p.most.Store(max(p.most.Load(), p.under.Add(1)))
	}
	time.AfterFunc(p.after, func() {
		if p.under != nil {
			p.under.Add(-1)
		}
		done(nil, m, nil)
	})
}

func (p slowProducer) Close() {}
