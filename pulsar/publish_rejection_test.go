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
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// limit sets a topic's largest message, in bytes.
func (v *server) limit(topic string, most int) {
	v.do(http.MethodPost, path(topic)+"/maxMessageSize", most)
	await(v.t, "the limit does not come", func() bool {
		answer, err := v.call(http.MethodGet, path(topic)+"/maxMessageSize", nil)
		return err == nil && string(answer) == fmt.Sprint(most)
	})
}

// A message that the topic's own policy refuses is said so, and keeps no other
// from being published, now or later.
func TestTopicRefusesOneMessage(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	v.limit(topic, 1000)
	for name, batch := range map[string]int{"alone": 0, "batches": 2} {
		t.Run(name, func(t *testing.T) {
			p := inBatches(v.in(t).broker(), topic, batch)
			large := settle.Message{Body: []byte(strings.Repeat("x", 5000))}
			small := settle.Message{Body: []byte("small")}
			for i, err := range settle.PublishErrors(p.Publish(soon(t), small, small, large, small, small), 5) {
				if i == 2 {
					assert.True(t, settle.IsPermanent(err), err)
					assert.ErrorContains(t, err, "message size")
				} else {
					assert.NoError(t, err, i)
				}
			}
			assert.NoError(t, p.Publish(soon(t), small))
		})
	}
}

// On a topic in partitions the partition that refused it goes on too, while others
// are written to all the time.
func TestPartitionRefusesOneMessage(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(4, "")
	v.limit(topic, 1000)
	p := &Publisher{Broker: v.broker(), Topic: topic}
	keys := []string{"a", "b", "c", "d"}
	ctx, cancel := context.WithCancel(soon(t))
	var publishing sync.WaitGroup
	publishing.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			_ = p.Publish(ctx, settle.Message{Key: keys[i%len(keys)], Body: []byte("small")})
		}
	})
	err := p.Publish(soon(t), settle.Message{Key: "b", Body: []byte(strings.Repeat("x", 5000))})
	assert.True(t, settle.IsPermanent(err), err)
	for _, key := range keys {
		assert.NoError(t, p.Publish(soon(t), settle.Message{Key: key, Body: []byte("later")}), key)
	}
	cancel()
	publishing.Wait()
}

// A dead letter that the topic's own policy refuses stays unsettled and is told, and
// the others are written.
func TestTopicRefusesOneDeadLetter(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	v.limit(dead, 2000)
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
	await(t, "nobody was told of the one that was refused", func() bool { return len(j.noticesOf(settle.NoticeRefused)) > 0 })
	var why *settle.RefusedError
	require.ErrorAs(t, j.noticesOf(settle.NoticeRefused)[0].Err, &why)
	assert.Contains(t, why.Reason, "maxMessageSize")
	assert.NotContains(t, why.Reason, large[:10])
	r.stop()
	assert.Zero(t, j.settlements(large))
}

// Many dead letters that their topic refuses, each by itself, keep neither the acknowledgements of others waiting nor the dead
// letters that it takes.
func TestManyRefusedDeadLettersHoldUpNothing(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	v.limit(dead, 2000)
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
	assert.Zero(t, j.noticed(settle.NoticeLost))
	r.stop()
}

// A message whose dead letter is refused is with no handler: AckTimeout does not take it away, and its handler does not run again.
func TestAParkedMessageOutlivesAckTimeout(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	v.limit(dead, 1000)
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
			<-ctx.Done()
		}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 3, DeadLetter: dead})
	await(t, "it is not refused", func() bool { return j.noticed(settle.NoticeRefused) > 0 })
	publish(t, p, "hangs")
	await(t, "a later message is not taken away", func() bool { return j.ackedOf([]string{"hangs"}) == 1 })
	assert.Equal(t, []int{1}, j.attemptsOf(large))
	for _, n := range j.noticesOf(settle.NoticeLeaseLost) {
		assert.Equal(t, "hangs", string(n.Delivery.Body))
	}
	r.stop()
}

// A message that is sent alone is refused by an answer about itself: what is refused elsewhere meanwhile says nothing of
// it, however long its own answer takes.
func TestASlowMessageIsNotTakenForARefusedOne(t *testing.T) {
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

// The library is never handed more than it has room for: who waits there may block its connection.
func TestNobodyWaitsInTheLibrary(t *testing.T) {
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

// slowProducer confirms what it is sent after a time.
type slowProducer struct {
	client.Producer
	after       time.Duration
	under, most *atomic.Int32 // what it has not confirmed; nil: nobody asks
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
