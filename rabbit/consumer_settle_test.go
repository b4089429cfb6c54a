package rabbit

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests cover Settle under unusual conditions: it must report errors accurately and never
// block other work.

// breakableConn is a connection whose writes fail once broken is set.
type breakableConn struct {
	net.Conn
	broken *atomic.Bool
}

func (b *breakableConn) Write(p []byte) (int, error) {
	if b.broken.Load() {
		return 0, errors.New("the network is gone")
	}
	return b.Conn.Write(p)
}

// When a write fails, Settle reports an error for every delivery, both for a single ack and for a
// grouped one.
func TestSettle_ReportsFailedWrite(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	for _, n := range []int{1, 3} {
		var broken atomic.Bool
		b, _ := testBroker(t, url, func(c *Config) {
			c.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, addr)
				return &breakableConn{conn, &broken}, err
			}
		})
		queue, ch := rawQueue(t, url, nil)
		c, err := (&ClassicQueue{Broker: b, Queue: queue}).Open(within(t), registration(0, ""))
		require.NoError(t, err)
		publishTo(t, ch, queue, make([]amqp.Publishing, 3)...)
		got := receive(t, c, 3)
		broken.Store(true)
		batch := make([]settle.Settlement, n)
		for i := range batch {
			batch[i] = settle.Settlement{Delivery: got[i], Verdict: settle.Verdict{Action: settle.ActionAck}}
		}
		c.Settle(within(t), batch)
		for i := range batch {
			assert.ErrorIs(t, batch[i].Err, settle.ErrSessionLost, "batch of %d", n)
		}
		_ = c.Close(within(t))
		eventually(t, func() bool { return ready(t, ch, queue) == 3 }, "all messages are requeued")
	}
}

// An observer that blocks on a notice during Settle does not block other sessions on the
// connection.
func TestSlowObserverHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue, ch := rawQueue(t, url, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
	hold := make(chan struct{})
	held := make(chan struct{})
	r := registration(0, "")
	r.Prefetch = 1 // and one held message
	r.Notify = func(n settle.Notice) {
		if n.Kind == settle.NoticeWeakened {
			close(held)
			<-hold
		}
	}
	c, err := (&ClassicQueue{Broker: b, Queue: queue}).Open(within(t), r)
	require.NoError(t, err)
	var got []*settle.Delivery
	for range 2 {
		publishTo(t, ch, queue, amqp.Publishing{})
		got = append(got, receive(t, c, 1)...)
	}
	publishTo(t, ch, queue, amqp.Publishing{})
	require.NoError(t, c.(*consumer).ch.Cancel(consumerTag, false)) // the queue stays full
	settled := make(chan struct{})
	go func() {
		defer close(settled)
		c.Settle(context.Background(), []settle.Settlement{
			{Delivery: got[0], Verdict: settle.Verdict{Action: settle.ActionSnooze}}, // its copy is rejected, which causes a notice
			{Delivery: got[1], Verdict: settle.Verdict{Action: settle.ActionAck}},
		})
	}()
	<-held
	other, err := (&ClassicQueue{Broker: b, Queue: queue}).Open(within(t), registration(0, ""))
	require.NoError(t, err)
	require.NoError(t, other.Close(within(t)))
	close(hold)
	<-settled
	require.NoError(t, c.Close(within(t)))
}

// A dead-letter queue that was deleted and recreated with other arguments is accepted, as it is at
// startup.
func TestDeadLetter_AcceptsRecreatedQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		c, err := (&QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}).Open(within(t), registration(5, dead))
		require.NoError(t, err)
		publishTo(t, ch, queue, amqp.Publishing{Body: []byte("m")})
		d := receive(t, c, 1)[0]
		_, err = ch.QueueDelete(dead, false, false, false)
		require.NoError(t, err)
		v := settle.Verdict{Action: settle.ActionDeadLetter, Cause: errFault}
		require.ErrorIs(t, settleOne(t, c, d, v), settle.ErrUnroutable)
		_, err = ch.QueueDeclare(dead, true, false, false, false, amqp.Table{"x-queue-type": "classic"})
		require.NoError(t, err)
		require.NoError(t, settleOne(t, c, d, v))
		assert.Equal(t, "m", string(drain(t, ch, dead, 1)[0].Body))
		require.NoError(t, c.Close(within(t)))
	})
}

// An x-delivery-count set by the publisher is ignored on the first delivery and after a release.
// The server's own count applies from the first retry on.
func TestAttempt_IgnoresPublishedCount(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		c, err := (&QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}).Open(within(t), registration(5, dead))
		require.NoError(t, err)
		publishTo(t, ch, queue, amqp.Publishing{Headers: amqp.Table{"x-delivery-count": int64(7), "x-acquired-count": int64(9)}})
		for _, step := range []struct {
			attempt int
			then    settle.Action
		}{{1, settle.ActionRelease}, {1, settle.ActionRetry}, {2, settle.ActionAck}} {
			d := receive(t, c, 1)[0]
			assert.Equal(t, step.attempt, d.Attempt)
			require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: step.then}))
		}
		require.NoError(t, c.Close(within(t)))
	})
}

// A full queue rejects retry copies. After a few tries the session retries the originals itself, and
// consuming continues.
func TestRetry_FullQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		var down atomic.Bool
		down.Store(true)
		source := &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, MaxHeld: 1, Settings: Queue{MaxLength: 3, Overflow: RejectPublish}}
		s := serve(t, source, settle.Options{Workers: 2, Prefetch: 2, MaxAttempts: 1000, DeadLetter: dead}, func(context.Context, *settle.Delivery) settle.Outcome {
			if down.Load() {
				return settle.Retry(errFault)
			}
			return settle.Ack()
		})
		s.opened(1)
		// Three messages are in flight or held, and three more fill the queue, regardless of
		// retries.
		require.NoError(t, ch.Confirm(false))
		accepted := 0
		eventually(t, func() bool {
			c, err := ch.PublishWithDeferredConfirm("", queue, true, false, amqp.Publishing{})
			require.NoError(t, err)
			if ok, err := c.WaitContext(within(t)); err == nil && ok {
				accepted++
			}
			return s.noticed(settle.NoticeWeakened) > 0
		}, "a retry ran without a copy")
		assert.ErrorContains(t, s.notice(settle.NoticeWeakened).Err, "which is full")
		down.Store(false)
		eventually(t, func() bool { return ackCount(s) >= accepted }, "everything is handled")
		s.stop()
		assert.Zero(t, ready(t, ch, queue)+ready(t, ch, dead))
	})
}

// The other message keeps the queue full, because the prefetch holds only the failing one.
func TestRetry_FullQueueKeepsTheAttemptLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, ch := rawQueue(t, url, amqp.Table{"x-max-length": int64(1), "x-overflow": "reject-publish"})
	dead, _ := rawQueue(t, url, nil)
	r := registration(3, dead)
	r.Prefetch = 1
	c, err := (&ClassicQueue{Broker: newBroker(t, url), Queue: queue, Delay: NoDelay{}}).Open(within(t), r)
	require.NoError(t, err)
	defer func() { assert.NoError(t, c.Close(within(t))) }()
	publishTo(t, ch, queue, amqp.Publishing{MessageId: "failing"})
	d := receive(t, c, 1)[0]
	publishTo(t, ch, queue, amqp.Publishing{MessageId: "fills it"})
	for attempt := 2; attempt <= r.MaxAttempts; attempt++ {
		eventually(t, func() bool { return settleOne(t, c, d, settle.Verdict{Action: settle.ActionRetry}) == nil }, "the retry is settled")
		d = receive(t, c, 1)[0]
		require.Equal(t, "failing", d.ID)
		require.Equal(t, attempt, d.Attempt)
	}
	require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionDeadLetter}))
	assert.EqualValues(t, r.MaxAttempts, drain(t, ch, dead, 1)[0].Headers[settle.HeaderDeadAttempt])
}

// ackCount returns the number of successful acks.
func ackCount(s *service) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.settled {
		if e.Err == nil && e.Verdict.Action == settle.ActionAck {
			n++
		}
	}
	return n
}

// A quorum queue stores every message on disk, so its dead letters are persistent in any target
// queue.
func TestDeadLettersOfQuorumQueuesArePersistent(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		dead, _ := rawQueue(t, url, amqp.Table{"x-queue-type": "classic"})
		queue := unique(t, url, "q")
		s := serve(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{DeadLetter: dead}, func(context.Context, *settle.Delivery) settle.Outcome {
			return settle.DeadLetter(errFault)
		})
		s.opened(1)
		publishTo(t, ch, queue, amqp.Publishing{})
		assert.Equal(t, amqp.Persistent, drain(t, ch, dead, 1)[0].DeliveryMode)
		s.stop()
	})
}

// A retry copy expires and is dead-lettered into a second queue. There it starts at attempt 1.
func TestCountIsForOneQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		second, _ := rawQueue(t, url, nil)
		first := unique(t, url, "first")
		dead := unique(t, url, "dead")
		source := &ClassicQueue{Broker: b, Queue: first, DeclareTopology: true, Settings: Queue{DeadLetter: &DeadLetterRoute{Key: second}}}
		c, err := source.Open(within(t), registration(5, dead))
		require.NoError(t, err)
		publishTo(t, ch, first, amqp.Publishing{Body: []byte("m")})
		for range 2 {
			require.NoError(t, settleOne(t, c, receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionRetry}))
		}
		d := receive(t, c, 1)[0]
		assert.Equal(t, 3, d.Attempt)
		require.NoError(t, c.Stop(within(t)))
		require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionRetry}))
		require.NoError(t, c.Close(within(t)))
		// The copy expires only now, because a TTL of the queue could also end an earlier attempt.
		copied := drain(t, ch, first, 1)[0]
		require.EqualValues(t, 3, copied.Headers[CountHeader])
		publishTo(t, ch, first, amqp.Publishing{Headers: copied.Headers, Body: copied.Body, Expiration: "1"})
		var seen callLog
		s := serve(t, &ClassicQueue{Broker: b, Queue: second}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			seen.next(d)
			return settle.Ack()
		})
		s.awaitSettled(1)
		s.stop()
		assert.Equal(t, []int{1}, seen.attempts())
	})
}

// Every verdict removes its delivery from the outstanding list. A leftover entry would prevent
// later acks from being grouped.
func TestSettle_ClearsOutstanding(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue := unique(t, url, "q")
	dead := unique(t, url, "dead")
	made, err := (&ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true}).Open(within(t), registration(9, dead))
	require.NoError(t, err)
	c := made.(*consumer)
	ch := rawChannel(t, url)
	for _, actions := range [][]settle.Action{
		{settle.ActionAck, settle.ActionAck},
		{settle.ActionDrop, settle.ActionDrop},
		{settle.ActionDrop, settle.ActionAck, settle.ActionDeadLetter, settle.ActionAck},
		{settle.ActionDeadLetter, settle.ActionDeadLetter},
	} {
		publishTo(t, ch, queue, make([]amqp.Publishing, len(actions))...)
		batch := make([]settle.Settlement, len(actions))
		for i, d := range receive(t, c, len(actions)) {
			batch[i] = settle.Settlement{Delivery: d, Verdict: settle.Verdict{Action: actions[i]}}
		}
		assert.Equal(t, len(actions), c.outstanding.n)
		c.Settle(within(t), batch)
		for _, s := range batch {
			assert.NoError(t, s.Err)
		}
		assert.Zero(t, c.outstanding.n, actions)
	}
	require.NoError(t, c.Close(within(t)))
	assert.Zero(t, ready(t, ch, queue))
}

// A delivery that the server sent but the consumer never saw is requeued, not settled by a grouped
// ack.
func TestGroupedAck_RequeuesUnseen(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		unseen, _ := rawQueue(t, url, nil)
		publishTo(t, ch, unseen, amqp.Publishing{MessageId: "unseen"})
		source, err := (&ClassicQueue{Broker: b, Queue: queue}).Open(within(t), registration(0, ""))
		require.NoError(t, err)
		c := source.(*consumer)
		for _, id := range []string{"a", "b"} {
			publishTo(t, ch, queue, amqp.Publishing{MessageId: id})
			got := make([]*settle.Delivery, 1)
			_, err := c.Receive(within(t), got)
			require.NoError(t, err)
			batch := []settle.Settlement{{Delivery: got[0], Verdict: settle.Verdict{Action: settle.ActionAck}}}
			c.Settle(within(t), batch)
			require.NoError(t, batch[0].Err)
			if id == "a" {
				_, ok, err := c.ch.Get(unseen, false) // a delivery on the session's channel that the consumer does not know about
				require.NoError(t, err)
				require.True(t, ok)
			}
		}
		assert.Equal(t, "unseen", drain(t, ch, unseen, 1)[0].MessageId)
		require.NoError(t, c.Close(within(t)))
	})
}
