package rabbit

import (
	"context"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// stallFixture is a session whose channel for copies has worked once, with a delivery to settle.
type stallFixture struct {
	tap    wiretap
	broker *Broker
	log    *logBuffer
	c      settle.Consumer
	d      *settle.Delivery
}

func newStallFixture(t *testing.T, url string) *stallFixture {
	f := new(stallFixture)
	f.broker, f.log = testBroker(t, url, f.tap.install)
	f.broker.stallLimits = stallLimits{confirm: 50 * time.Millisecond, probe: patience}
	queue, ch := rawQueue(t, url, nil)
	dead, _ := rawQueue(t, url, nil)
	var err error
	f.c, err = (&ClassicQueue{Broker: f.broker, Queue: queue}).Open(within(t), registration(5, dead))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, f.c.Close(within(t))) })
	publishTo(t, ch, queue, amqp.Publishing{})
	require.NoError(t, settleOne(t, f.c, receive(t, f.c, 1)[0], settle.Verdict{Action: settle.ActionRetry}))
	f.d = receive(t, f.c, 1)[0]
	return f
}

// settleWithin applies a verdict with a deadline in place of copyTimeout.
func settleWithin(timeout time.Duration, c settle.Consumer, d *settle.Delivery, v settle.Verdict) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	batch := []settle.Settlement{{Delivery: d, Verdict: v}}
	c.Settle(ctx, batch)
	return batch[0].Err
}

// leaveOverdue settles d until its copy is written and has timed out.
func leaveOverdue(t *testing.T, c settle.Consumer, d *settle.Delivery, v settle.Verdict) {
	t.Helper()
	for timeout := 250 * time.Millisecond; d.Native.(*delivery).pendingCopy == nil; timeout *= 2 {
		require.Less(t, timeout, patience)
		require.Error(t, settleWithin(timeout, c, d, v))
	}
}

// settleEventually repeats a settlement as the runtime does.
func settleEventually(t *testing.T, c settle.Consumer, d *settle.Delivery, v settle.Verdict) {
	t.Helper()
	eventually(t, func() bool { return settleWithin(250*time.Millisecond, c, d, v) == nil }, "the message is settled")
}

func TestStall_ReplacesOnlyTheChannel(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		for _, action := range []settle.Action{settle.ActionRetry, settle.ActionDeadLetter} {
			f := newStallFixture(t, url)
			f.tap.withholdConfirms(false)
			settleEventually(t, f.c, f.d, settle.Verdict{Action: action})
			dialled, _ := f.tap.connections()
			assert.Equal(t, 2, dialled)
		}
	})
}

func TestStall_ReplacesAConnectionThatConfirmsNothing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newStallFixture(t, services.URL(t, services.Rabbit))
	f.broker.stallLimits.probe = 50 * time.Millisecond
	f.tap.withholdConfirms(true)
	settleEventually(t, f.c, f.d, settle.Verdict{Action: settle.ActionRetry})
	eventually(t, func() bool { return strings.Contains(f.log.String(), "replacing=connection") }, "the stall is logged")
}

func TestStall_RecoversAPublisher(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	var tap wiretap
	b, _ := testBroker(t, url, tap.install)
	b.stallLimits = stallLimits{confirm: 50 * time.Millisecond, probe: patience}
	queue, _ := rawQueue(t, url, nil)
	p := &Publisher{Broker: b, RoutingKey: queue}
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	first, _ := p.sender.channels.current()
	tap.withholdConfirms(false)
	for deadline := within(t); !first.IsClosed(); {
		require.NoError(t, deadline.Err())
		_ = p.Publish(for100ms(t), settle.Message{}) // it fails until the channel is replaced
	}
	eventually(t, first.stalled.Load, "the stall has closed the channel")
	assert.NoError(t, p.Publish(within(t), settle.Message{}))
}

// The alarm begins before the stall can be noticed. A second Broker's stall is the clock.
func TestStall_WaitsDuringAnAlarm(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	f := newStallFixture(t, url)
	f.broker.stallLimits.confirm = time.Hour
	f.tap.withholdConfirms(false)
	retry := settle.Verdict{Action: settle.ActionRetry}
	leaveOverdue(t, f.c, f.d, retry)
	overdue := f.d.Native.(*delivery).pendingCopy
	overdue.channel.conn.block(true, "low on memory")
	watcher := newSender(f.broker, 1)
	watcher.lastStall.Store(&stall{at: time.Now(), wait: time.Millisecond})
	f.broker.start(func() { watcher.replaceIfStalled(overdue.channel, []*amqp.DeferredConfirmation{overdue.confirm}) })

	clock := newStallFixture(t, url)
	clock.tap.withholdConfirms(false)
	settleEventually(t, clock.c, clock.d, retry)
	assert.True(t, overdue.awaitsConfirm())
	assert.ErrorIs(t, settleOne(t, f.c, f.d, retry), settle.ErrBlocked)

	overdue.channel.conn.block(false, "")
	settleEventually(t, f.c, f.d, retry)
}

func TestStall_WaitDoubles(t *testing.T) {
	s := &sender{broker: &Broker{stallLimits: stallLimits{confirm: copyTimeout}}}
	assert.Equal(t, copyTimeout, s.stallWait())
	for last, want := range map[stall]time.Duration{
		{at: time.Now(), wait: copyTimeout}:                  2 * copyTimeout,
		{at: time.Now(), wait: maxStallWait}:                 maxStallWait,
		{at: time.Now().Add(-time.Hour), wait: maxStallWait}: copyTimeout,
	} {
		s.lastStall.Store(&last)
		assert.Equal(t, want, s.stallWait())
	}
}
