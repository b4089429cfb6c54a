package rabbit

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"strings"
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

// for100ms returns a context that ends after 100 ms. A test that needs a message to be written before
// the deadline uses wiretap.untilWritten instead.
func for100ms(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

// At most Window messages are written before a confirm arrives.
func TestPublish_WindowLimit(t *testing.T) {
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	var tap wiretap
	b, _ := testBroker(t, line.URL(), tap.install)
	p := &Publisher{Broker: b, RoutingKey: queue, Window: 8}
	require.NoError(t, p.Publish(within(t), make([]settle.Message, 100)...), "a call may be larger than the window")
	drain(t, raw, queue, 100)

	line.Blackhole()
	err := p.Publish(tap.untilWritten(t, p.Window), make([]settle.Message, 100)...)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.Len(t, settle.PublishErrors(err, 100), 100)
	line.Restore()
	require.NoError(t, p.Publish(within(t), settle.Message{ID: "after"}))
	var last amqp.Delivery
	n := 0
	for ; last.MessageId != "after"; n++ {
		last = drain(t, raw, queue, 1)[0]
	}
	assert.Equal(t, 8+1, n, "only one window of messages was written before the last message")
}

// A caller that leaves before its confirm leaks a slot of the window. Once half the slots have
// leaked, the channel is retired and the next message uses a new one.
func TestConfirmChannel_Retires(t *testing.T) {
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	var tap wiretap
	b, _ := testBroker(t, line.URL(), tap.install)
	p := &Publisher{Broker: b, RoutingKey: queue, Window: 4}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	first, _ := p.sender.channels.current()

	line.Blackhole()
	require.ErrorIs(t, p.Publish(tap.untilWritten(t, 1), settle.Message{}), context.DeadlineExceeded)
	now, ok := p.sender.channels.current()
	require.True(t, ok)
	require.Same(t, first, now, "one of four slots has leaked")
	require.ErrorIs(t, p.Publish(tap.untilWritten(t, 1), settle.Message{}), context.DeadlineExceeded)
	_, ok = p.sender.channels.current()
	require.False(t, ok, "two of four slots have leaked")

	line.Restore()
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	second, _ := p.sender.channels.current()
	assert.NotSame(t, first, second)
	assert.Same(t, first.conn, second.conn)
	select {
	case <-first.done:
	case <-within(t).Done():
		require.Fail(t, "the retired channel did not close")
	}
	drain(t, raw, queue, 4)
}

// A retired channel stays open while a call still waits for its confirm.
func TestConfirmChannel_RetiresAfterLastCall(t *testing.T) {
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	var tap wiretap
	b, _ := testBroker(t, line.URL(), tap.install)
	p := &Publisher{Broker: b, RoutingKey: queue, Window: 4}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	line.Blackhole()
	written := tap.untilWritten(t, 1)
	var patient sync.WaitGroup
	patient.Go(func() { assert.NoError(t, p.Publish(within(t), settle.Message{ID: "patient"})) })
	<-written.Done()
	require.Error(t, p.Publish(tap.untilWritten(t, 2), make([]settle.Message, 2)...))
	_, ok := p.sender.channels.current()
	require.False(t, ok, "retired")
	line.Restore()
	patient.Wait()
	drain(t, raw, queue, 4)
}

// When the connection is lost, every unconfirmed message fails without waiting for a deadline.
func TestPublish_ConnectionLoss(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	b, _ := testBroker(t, line.URL(), nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	now, _ := p.sender.channels.current()
	line.Blackhole()
	var answers sync.WaitGroup
	const callers, each = 10, 20
	for range callers {
		answers.Go(func() {
			// The deadline only bounds the test. The lost connection must end this call.
			errs := settle.PublishErrors(p.Publish(within(t), make([]settle.Message, each)...), each)
			for _, err := range errs {
				assert.ErrorContains(t, err, "before the confirm, so the message may or may not have arrived")
				assert.False(t, settle.IsPermanent(err))
				assert.ErrorIs(t, err, settle.ErrSessionLost, "the error is a lost connection, not a rejection")
			}
		})
	}
	eventually(t, func() bool { return len(now.window) == callers*each }, "all messages are written")
	line.Sever()
	line.Restore()
	answers.Wait()
	require.NoError(t, p.Publish(within(t), settle.Message{}), "the next message uses a new connection")
}

// The caller may modify a body after Publish returns. A write that is still in progress sends the
// original bytes.
func TestPublish_BodyMayBeReused(t *testing.T) {
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	var tap wiretap
	b, _ := testBroker(t, line.URL(), func(c *Config) {
		tap.install(c)
		c.Heartbeat = time.Minute // the connection must survive the blackhole
	})
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	drain(t, raw, queue, 1)

	written := len(stallWrite(t, p, line, &tap).window)
	line.Restore()
	for range written {
		got := drain(t, raw, queue, 1)[0].Body
		assert.Len(t, got, 12<<20)
		assert.Zero(t, bytes.Count(got, []byte{0}))
	}
}

// stallWrite blackholes the proxy, publishes more than the socket buffers hold until Publish times
// out, and then zeroes the bodies.
func stallWrite(t testing.TB, p *Publisher, line *faults.Line, tap *wiretap) *confirmChannel {
	t.Helper()
	ch, ok := p.sender.channels.current()
	require.True(t, ok)
	const large = 12 << 20
	msgs := make([]settle.Message, 4)
	for i := range msgs {
		msgs[i].Body = bytes.Repeat([]byte("a"), large)
	}
	line.Blackhole()
	require.ErrorIs(t, p.Publish(tap.untilWritten(t, 1), msgs...), context.DeadlineExceeded)
	require.Less(t, len(ch.window), len(msgs), "a write is stuck")
	for i := range msgs {
		clear(msgs[i].Body)
	}
	return ch
}

// A write that is stuck in the socket blocks neither callers past their deadline nor Broker.Close.
func TestStuckWrite(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	var tap wiretap
	b, _ := testBroker(t, line.URL(), func(c *Config) {
		tap.install(c)
		c.Heartbeat = time.Minute // the heartbeat must not be the reason that calls return
	})
	p := &Publisher{Broker: b, RoutingKey: queue}
	other := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	require.NoError(t, other.Publish(within(t), settle.Message{}))

	stallWrite(t, p, line, &tap)
	require.ErrorIs(t, p.Publish(for100ms(t), settle.Message{}), context.DeadlineExceeded)
	require.ErrorIs(t, other.Publish(for100ms(t), settle.Message{}), context.DeadlineExceeded)
	// The test's cleanup checks that Broker.Close ends the stuck write.
}

// The heartbeat ends a connection in which a write is stuck.
func TestStuckWriteEndsByHeartbeat(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, server, nil)
	line := faults.Proxy(t, server)
	var tap wiretap
	b, _ := testBroker(t, line.URL(), func(c *Config) {
		tap.install(c)
		c.Heartbeat = 4 * time.Second
	})
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	conn, _ := b.publishing.conns.current()

	ch := stallWrite(t, p, line, &tap)
	const stuckInIt = " was not closed by the heartbeat while a write was stuck"
	select {
	case <-conn.done:
	case <-within(t).Done():
		require.Fail(t, "the connection"+stuckInIt)
	}
	select {
	case <-ch.done:
	case <-within(t).Done():
		require.Fail(t, "the channel"+stuckInIt)
	}
	line.Sever()
	line.Restore()
	require.NoError(t, p.Publish(within(t), settle.Message{}))
}

// During a memory alarm, Publish returns ErrBlocked at its deadline, and consuming continues. A
// caller that keeps waiting gets its confirm after the alarm.
func TestPublish_DuringAlarm(t *testing.T) {
	server := services.URL(t, services.RabbitFault)
	queue, _ := rawQueue(t, server, nil)
	b, log := testBroker(t, server, nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	consuming, err := b.consuming.channel(within(t))
	require.NoError(t, err)
	eventually(t, func() bool { return !b.blocked() }, "no alarm is left over")

	alarm(t, true)
	t.Cleanup(func() { alarm(t, false) })
	// The server sends connection.blocked only after the connection publishes.
	publishing, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	failed := make(chan error, 1)
	go func() {
		var err error
		for err == nil {
			err = p.Publish(publishing, settle.Message{})
		}
		failed <- err
	}()
	eventually(t, b.blocked, "the server blocks the connection")
	giveUp()
	require.ErrorIs(t, <-failed, settle.ErrBlocked)
	err = p.Publish(for100ms(t), settle.Message{})
	require.ErrorIs(t, err, settle.ErrBlocked)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	goroutines := runtime.NumGoroutine()
	for range 20 {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Millisecond)
		require.ErrorIs(t, (&Publisher{Broker: b}).Publish(ctx, settle.Message{To: queue}), settle.ErrBlocked, "a publisher without a channel is blocked too")
		cancel()
	}
	eventually(t, func() bool { return runtime.NumGoroutine() < goroutines+10 }, "goroutines do not accumulate")
	require.ErrorIs(t, newSender(b, defaultWindow).publish(for100ms(t), []outgoing{{key: queue}}, fromSource)[0], settle.ErrBlocked)
	require.NoError(t, consuming.do(within(t), func(ch *amqp.Channel) error {
		_, _, err := ch.Get(queue, true)
		return err
	}), "the consuming connection is not blocked")

	var patient sync.WaitGroup
	patient.Go(func() { assert.NoError(t, p.Publish(within(t), settle.Message{})) })
	alarm(t, false)
	patient.Wait()
	require.False(t, b.blocked())
	assert.Contains(t, log.String(), "publishing blocked")
	eventually(t, func() bool { return strings.Contains(log.String(), "publishing unblocked") }, "the end of the alarm is logged")
}

// Close returns during an alarm, although the server does not answer.
func TestCloseWhileBlocked(t *testing.T) {
	server := services.URL(t, services.RabbitFault)
	queue, _ := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	alarm(t, true)
	t.Cleanup(func() { alarm(t, false) })
	eventually(t, func() bool { return p.Publish(for100ms(t), settle.Message{}) != nil && b.blocked() }, "blocked")
	var waiting sync.WaitGroup
	waiting.Go(func() { assert.Error(t, p.Publish(within(t), settle.Message{}), "Close fails the waiting Publish") })
	require.NoError(t, b.Close(within(t)))
	waiting.Wait()
}

func alarm(t testing.TB, on bool) {
	t.Helper()
	limit := "0.6"
	if on {
		limit = "0.00001"
	}
	services.Ctl(t, services.RabbitFault, "eval", "ok = vm_memory_monitor:set_vm_memory_high_watermark("+limit+").")
}

// The connection is cut repeatedly. Every message that Publish reported as confirmed is in the
// queue.
func TestPublish_ConfirmedIsNotLost(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	total := int64(2_000)
	if services.All() {
		total = 20_000
	}
	eachServer(t, func(t *testing.T, server string) {
		queue, raw := rawQueue(t, server, nil)
		line := faults.Proxy(t, server)
		b, _ := testBroker(t, line.URL(), nil)
		p := &Publisher{Broker: b, RoutingKey: queue, Window: 64}
		const callers, each = 8, 25
		var next atomic.Int64
		var mu sync.Mutex // guards the variables below
		safe := make(map[string]bool)
		// Cuts follow progress. On a timer they could come faster than a busy server confirms.
		cuts := 0
		resent := 0
		cutAt := each
		ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
		defer cancel()
		var publishing sync.WaitGroup
		for range callers {
			publishing.Go(func() {
				for {
					first := next.Add(each) - each
					if first >= total {
						return
					}
					msgs := make([]settle.Message, each)
					for i := range msgs {
						msgs[i] = settle.Message{ID: strconv.FormatInt(first+int64(i), 10), Body: []byte("x")}
					}
					for len(msgs) > 0 && ctx.Err() == nil {
						errs := settle.PublishErrors(p.Publish(ctx, msgs...), len(msgs))
						again := msgs[:0]
						mu.Lock()
						for i, err := range errs {
							if err != nil {
								again = append(again, msgs[i])
							} else {
								safe[msgs[i].ID] = true
							}
						}
						resent += len(again)
						if len(safe) >= cutAt {
							cutAt = len(safe) + 1 + rand.IntN(callers*each)
							cuts += line.Sever()
						}
						mu.Unlock()
						msgs = again
					}
				}
			})
		}
		publishing.Wait()
		require.Equal(t, int(total), len(safe), "messages confirmed in time")
		require.Positive(t, cuts)

		n := ready(t, raw, queue)
		for _, d := range drain(t, raw, queue, n) {
			delete(safe, d.MessageId)
		}
		assert.Empty(t, safe, "confirmed messages are missing from the queue")
		t.Logf("%d cuts, %d messages, %d sent again, %d duplicates", cuts, total, resent, int64(n)-total)
	})
}

// Messages of one call keep their order.
func TestPublish_KeepsOrder(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	msgs := make([]settle.Message, 2*defaultWindow+1)
	for i := range msgs {
		msgs[i].ID = fmt.Sprint(i)
	}
	require.NoError(t, p.Publish(within(t), msgs...))
	for i, d := range drain(t, raw, queue, len(msgs)) {
		require.Equal(t, fmt.Sprint(i), d.MessageId)
	}
}

func TestPublish_CancelledSendsNothing(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, raw := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	for range 20 {
		require.ErrorIs(t, p.Publish(ctx, settle.Message{}), context.Canceled)
	}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	assert.Equal(t, 2, ready(t, raw, queue))
}

// A closed channel writes nothing and fails no message, so the messages can go out on the next
// channel.
func TestConfirmChannel_Closed(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, server, nil)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	ch, _ := p.sender.channels.current()
	require.NoError(t, ch.close(within(t)))
	out := []outgoing{{key: queue}}
	c := newPublishCall(within(t), out, fromUser)
	assert.False(t, ch.writeNext(c, 0))
	written, _ := c.progress()
	assert.Zero(t, written)
	assert.Empty(t, ch.window)
	assert.Zero(t, ch.send(within(t), out, fromUser))
	require.NoError(t, p.Publish(within(t), settle.Message{}))
}

// If the caller cancels while a message is being written, that message fails with ErrUnconfirmed.
// The message after it was never sent, and fails with the context's error only.
func TestPublish_CancelDuringWriteIsUnconfirmed(t *testing.T) {
	t.Parallel()
	p := &confirmChannel{channel: &channel{conn: new(conn)}, window: make(chan struct{}, 8)}
	ctx, cancel := context.WithCancel(context.Background())
	c := newPublishCall(ctx, make([]outgoing, 2), fromUser)
	_, ok := c.take(0, new([]byte))
	require.True(t, ok)
	cancel()
	p.abandon(ctx, c, 0)
	require.ErrorIs(t, c.out[0].err, settle.ErrUnconfirmed)
	require.ErrorIs(t, c.out[1].err, context.Canceled)
	require.NotErrorIs(t, c.out[1].err, settle.ErrUnconfirmed)
}
