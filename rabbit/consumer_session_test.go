package rabbit

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests cover how a session ends, and how that affects its deliveries.

// A delivery from before a reconnect cannot settle one from after it, although both have the same
// delivery tag.
func TestStaleDelivery(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, quorum := range []bool{false, true} {
			line := faults.Proxy(t, url)
			b, _ := testBroker(t, line.URL(), nil)
			queue := unique(t, url, "q")
			dead := unique(t, url, "dead")
			source := profile{quorum: quorum}.source(b, queue)
			first, err := source.Open(within(t), registration(9, dead))
			require.NoError(t, err)
			ch := rawChannel(t, url)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("1")}, amqp.Publishing{Body: []byte("2")})
			old := receive(t, first, 2)
			line.Sever()
			_, err = first.Receive(within(t), make([]*settle.Delivery, 1))
			require.ErrorIs(t, err, settle.ErrSessionLost)
			require.NoError(t, first.Close(within(t)))

			second, err := source.Open(within(t), registration(9, dead))
			require.NoError(t, err)
			now := receive(t, second, 2)
			for i := range now {
				assert.Equal(t, old[i].Native.(*delivery).native.DeliveryTag, now[i].Native.(*delivery).native.DeliveryTag, "the tags are the same")
			}
			for _, action := range []settle.Action{settle.ActionAck, settle.ActionDrop, settle.ActionRetry, settle.ActionDeadLetter, settle.ActionRelease} {
				for _, session := range []settle.Consumer{first, second} {
					assert.ErrorIs(t, settleOne(t, session, old[0], settle.Verdict{Action: action}), settle.ErrSessionLost)
				}
			}
			require.NoError(t, second.Close(within(t)))
			eventually(t, func() bool { return ready(t, ch, queue) == 2 }, "both messages are still there")
			assert.Zero(t, ready(t, ch, dead))
		}
	})
}

// Shows why amqp091's automatic recovery stays off: with it, the scenario of TestStaleDelivery
// silently loses a message. If this test fails, a newer amqp091 has fixed that.
func TestClientRecovery_AcksWrongMessage(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	line := faults.Proxy(t, url)
	queue, ch := rawQueue(t, url, nil)
	conn, err := amqp.DialConfig(line.URL(), amqp.Config{
		Recovery: &amqp.Recovery{ReconnectionConfig: &amqp.ReconnectionConfig{MaxRetryCount: 100, RetryInterval: 10 * time.Millisecond}},
	})
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	consuming, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, consuming.Qos(2, 0, false))
	deliveries, err := consuming.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	publishTo(t, ch, queue, amqp.Publishing{Body: []byte("1")}, amqp.Publishing{Body: []byte("2")})
	one := <-deliveries
	two := <-deliveries
	require.NoError(t, one.Ack(false))
	_, err = consuming.QueueDeclarePassive(queue, true, false, false, false, nil) // a round trip ensures that the server has the ack
	require.NoError(t, err)
	line.Sever()
	require.Equal(t, "2", string((<-deliveries).Body)) // its tag is 1 now
	publishTo(t, ch, queue, amqp.Publishing{Body: []byte("3")})
	require.Equal(t, "3", string((<-deliveries).Body)) // its tag is 2
	require.NoError(t, two.Ack(false), "the stale delivery's ack goes through")
	require.NoError(t, consuming.Close())
	require.NoError(t, conn.Close())
	left := drain(t, ch, queue, 1)
	assert.Equal(t, "2", string(left[0].Body), "message 3 is gone, and nobody handled it")
	assert.Zero(t, ready(t, ch, queue))
}

// capturingSource exposes the last consumer that its Source opened.
type capturingSource struct {
	settle.Source
	last atomic.Pointer[consumer]
}

func (c *capturingSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	made, err := c.Source.Open(ctx, r)
	if err == nil {
		c.last.Store(made.(*consumer))
	}
	return made, err
}

// The server closes the channel after an ack of an unknown tag. The session reopens and consuming
// continues.
func TestChannelKilledByABadTag(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue, ch := rawQueue(t, url, nil)
		source := &capturingSource{Source: &ClassicQueue{Broker: b, Queue: queue}}
		other, _ := rawQueue(t, url, nil)
		beside := serve(t, &ClassicQueue{Broker: b, Queue: other}, settle.Options{}, acks)
		s := serve(t, source, settle.Options{}, acks)
		s.opened(1)
		beside.opened(1)
		require.NoError(t, source.last.Load().ch.Ack(4711, false), "the client does not validate the tag")
		s.opened(2)
		lost := s.notice(settle.NoticeLost)
		assert.ErrorIs(t, lost.Err, settle.ErrSessionLost)
		assert.ErrorContains(t, lost.Err, "unknown delivery tag")
		publishTo(t, ch, queue, amqp.Publishing{})
		assert.NoError(t, s.awaitSettled(1)[0].Err)
		s.stop()
		beside.stop()
		assert.Zero(t, beside.noticed(settle.NoticeLost), "other sessions on the connection continue")
	})
}

// Deleting the queue ends the session. With DeclareTopology the source redeclares the queue.
// Without it, the status asks for the queue, and the source retries until it exists.
func TestDeletedQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		for _, declare := range []bool{false, true} {
			b, _ := testBroker(t, url, nil)
			queue, ch := rawQueue(t, url, amqp.Table{"x-queue-type": "classic"})
			var seen callLog
			s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: declare}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				seen.next(d)
				return settle.Ack()
			})
			s.opened(1)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("1")})
			s.awaitSettled(1)
			_, err := ch.QueueDelete(queue, false, false, false)
			require.NoError(t, err)
			if !declare {
				eventually(t, func() bool { return s.noticed(settle.NoticeFailed) > 1 }, "the source retries Open")
				now := s.runtime.Status()[0]
				assert.Equal(t, settle.StateRefused, now.State)
				assert.ErrorContains(t, now.Err, "declare it, or set DeclareTopology")
				_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
				require.NoError(t, err)
			}
			s.opened(2)
			assert.ErrorIs(t, s.notice(settle.NoticeLost).Err, errCancelled)
			publishTo(t, ch, queue, amqp.Publishing{Body: []byte("2")})
			s.awaitSettled(2)
			s.stop()
			assert.Len(t, seen.deliveries(), 2)
		}
	})
}

// A delivery that stays unsettled past the consumer timeout ends the session, on 4.3 by
// basic.cancel. The message is redelivered without spending an attempt, and consuming continues.
//
// The server applies the timeout to the first session only. Otherwise a stall of the machine would
// end the second session too.
func TestConsumerTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "timeout", "^q$", `{"consumer-timeout":1000}`)
	url := a.guest()
	b, _ := testBroker(t, url, nil)
	const queue = "q"
	var slow atomic.Bool
	source := &gatedSource{reopen: make(chan struct{})}
	source.Source = &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, ConsumerTimeout: time.Second}
	s := serve(t, source,
		settle.Options{Workers: 2}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			if string(d.Body) == "slow" && !slow.Swap(true) {
				select {
				case <-ctx.Done():
					assert.ErrorIs(t, context.Cause(ctx), settle.ErrSessionLost)
				case <-time.After(3 * time.Minute):
					assert.Fail(t, "the session was not lost")
				}
			}
			assert.Equal(t, 1, d.Attempt)
			return settle.Ack()
		})
	s.opened(1)
	ch := rawChannel(t, url)
	publishTo(t, ch, queue, amqp.Publishing{Body: []byte("slow")})
	require.Eventually(t, func() bool { return s.noticed(settle.NoticeLost) > 0 }, 3*time.Minute, 50*time.Millisecond)
	a.putPolicy("policy", "timeout", "^q$", `{"consumer-timeout":3600000}`)
	close(source.reopen)
	s.opened(2)
	assert.ErrorIs(t, s.notice(settle.NoticeLost).Err, settle.ErrSessionLost)
	assert.EqualValues(t, 2, source.last.Load().window.size.Load(), "the prefetch shrinks to the number of workers, so that no message waits for one")
	publishTo(t, ch, queue, amqp.Publishing{Body: []byte("next")})
	s.awaitSettled(3)
	s.stop()
	assert.Equal(t, 2, s.noticed(settle.NoticeOpened))
	assert.Zero(t, ready(t, ch, queue))
}

// Prefetched messages behind a slow handler reach the consumer timeout. After that, the prefetch
// shrinks to the number of workers, and does not grow while the handler stays slow.
//
// The server applies the timeout to the first session only. Otherwise a stall of the machine would
// end the second session too, whatever its prefetch.
func TestConsumerTimeout_ShrinksPrefetch(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "timeout", "^q$", `{"consumer-timeout":1000}`)
	b, _ := testBroker(t, a.guest(), nil)
	ch := rawChannel(t, a.guest())
	const n = 15
	var handled atomic.Uint32 // one bit per message
	source := &gatedSource{reopen: make(chan struct{})}
	source.Source = &QuorumQueue{Broker: b, Queue: "q", DeclareTopology: true, ConsumerTimeout: time.Second}
	work := make(chan struct{})
	s := serve(t, source, settle.Options{Workers: 1},
		func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			select {
			case <-work:
				time.Sleep(200 * time.Millisecond) // simulated work
				handled.Or(1 << d.Body[0])
			case <-ctx.Done():
			}
			return settle.Ack()
		})
	startWork := sync.OnceFunc(func() { close(work) })
	defer startWork()
	s.opened(1)
	assert.Greater(t, source.last.Load().window.size.Load(), int32(1), "the first session prefetches")
	all := make([]amqp.Publishing, n)
	for i := range all {
		all[i].Body = []byte{byte(i)}
	}
	publishTo(t, ch, "q", all...)
	eventually(t, func() bool { return s.noticed(settle.NoticeLost) > 0 }, "the first session times out")

	a.putPolicy("policy", "timeout", "^q$", `{"consumer-timeout":3600000}`)
	close(source.reopen)
	s.opened(2)
	require.EqualValues(t, 1, source.last.Load().window.size.Load(), "the prefetch has shrunk")
	eventually(t, func() bool { return ready(t, ch, "q") == n-1 }, "the server delivers only one message")
	startWork()
	eventually(t, func() bool { return handled.Load() == 1<<n-1 }, "all messages are handled")
	s.stop()
	assert.EqualValues(t, 1, source.last.Load().window.size.Load(), "the prefetch has not grown")
	assert.Equal(t, 1, s.noticed(settle.NoticeLost))
	assert.Zero(t, ready(t, ch, "q"))
}

// gatedSource delays every session after the first until reopen is closed.
type gatedSource struct {
	capturingSource
	reopen chan struct{}
}

func (g *gatedSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if g.last.Load() != nil {
		select {
		case <-g.reopen:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return g.capturingSource.Open(ctx, r)
}

// At shutdown, prefetched messages are requeued without spending an attempt.
func TestStop_Requeues(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}
		started := make(chan struct{}, 10)
		finish := make(chan struct{})
		s := serve(t, source, settle.Options{MaxAttempts: 3, DeadLetter: dead, Prefetch: 10}, func(context.Context, *settle.Delivery) settle.Outcome {
			started <- struct{}{}
			<-finish
			return settle.Ack()
		})
		s.opened(1)
		ch := rawChannel(t, url)
		var msgs []amqp.Publishing
		for i := range 10 {
			msgs = append(msgs, amqp.Publishing{Body: []byte(strconv.Itoa(i))})
		}
		publishTo(t, ch, queue, msgs...)
		<-started
		eventually(t, func() bool { return ready(t, ch, queue) == 0 }, "the server has delivered all messages")
		s.cancel()
		eventually(t, func() bool { return ready(t, ch, queue) == 9 }, "the prefetched messages are requeued")
		close(finish)
		s.stop()
		var seen callLog
		s = serve(t, source, settle.Options{MaxAttempts: 3, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			seen.next(d)
			return settle.Ack()
		})
		s.awaitSettled(9)
		s.stop()
		for _, n := range seen.attempts() {
			assert.Equal(t, 1, n)
		}
	})
}

// A source on a closed Broker fails with a ConfigError.
func TestOpenOnAClosedBroker(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, url, nil)
	b, _ := testBroker(t, url, nil)
	require.NoError(t, b.Close(within(t)))
	s := serve(t, &ClassicQueue{Broker: b, Queue: queue}, settle.Options{}, acks)
	var config *settle.ConfigError
	require.ErrorAs(t, s.result(), &config)
	assert.Contains(t, config.Error(), "Close")
}

// Stop immediately requeues messages that Receive has not returned. A delivery in flight can still
// be settled.
func TestStop_RequeuesUnreceived(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		c, err := (&QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}).Open(within(t), registration(3, dead))
		require.NoError(t, err)
		ch := rawChannel(t, url)
		publishTo(t, ch, queue, make([]amqp.Publishing, 5)...)
		d := receive(t, c, 1)[0]
		eventually(t, func() bool { return ready(t, ch, queue) == 0 }, "the server has delivered all messages")
		require.NoError(t, c.Stop(within(t)))
		eventually(t, func() bool { return ready(t, ch, queue) == 4 }, "the unreceived messages are requeued")
		require.NoError(t, settleOne(t, c, d, settle.Verdict{Action: settle.ActionAck}))
		require.NoError(t, c.Close(within(t)))
		assert.Equal(t, 4, ready(t, ch, queue))
	})
}

// Acks written just before Close all take effect, even if the queue has not processed them yet.
func TestClose_KeepsLastAcks(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		const n = 200
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		ch := rawChannel(t, url)
		source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, AckEach: true}
		asked := registration(0, "")
		asked.Prefetch = n
		for range 3 {
			c, err := source.Open(within(t), asked)
			require.NoError(t, err)
			publishTo(t, ch, queue, make([]amqp.Publishing, n)...)
			batch := make([]settle.Settlement, n)
			for i, d := range receive(t, c, n) {
				batch[i] = settle.Settlement{Delivery: d, Verdict: settle.Verdict{Action: settle.ActionAck}}
			}
			require.NoError(t, c.Stop(within(t)))
			c.Settle(within(t), batch)
			require.NoError(t, c.Close(within(t)))
			// The last check of assert.Never would outlive the test and its channel.
			for closed := time.Now(); time.Since(closed) < 50*time.Millisecond; {
				require.Zero(t, ready(t, ch, queue))
			}
		}
	})
}
