package rabbit

import (
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file applies settle.ActionSnooze. A snoozed message is replaced by a copy with the same attempt
// number, which no server version counts. If the server rejects the copy, the message is nacked where
// that is free, and otherwise stays unacknowledged and is redelivered by this session.

// snoozeState coordinates the snoozes of a session with Receive and with its stop.
type snoozeState struct {
	retained   chan struct{} // holds a token when a snoozed delivery was retained
	publishing sync.RWMutex  // read-locked while copies of snoozed messages are published; see cancel
}

// takeSnoozes removes the snooze count from the headers of a delivery and returns it. An invalid
// count, or one that belongs to another queue, is zero.
func takeSnoozes(headers amqp.Table, queue string) int {
	value, present := headers[settle.HeaderSnoozes]
	if !present {
		return 0
	}
	delete(headers, settle.HeaderSnoozes)
	if countedElsewhere(headers, queue) {
		return 0
	}
	n, _ := count(value)
	return n
}

// snoozesAfter returns the snooze count of the message once v is applied.
func (d *delivery) snoozesAfter(v settle.Verdict) int {
	if v.Action == settle.ActionSnooze && !v.Deferred {
		return min(d.Snoozes, maxCount-1) + 1
	}
	return d.Snoozes
}

// deferral returns how long a message waits that a shared limit defers for d. The runtime adds jitter
// to d, which would make PerDelay declare a wait queue for each value.
func (p *policy) deferral(d time.Duration) time.Duration {
	const step = 500 * time.Millisecond
	if w, ok := p.delay.(WaitQueue); ok && w.PerDelay {
		return (d + step - 1).Truncate(step)
	}
	return d
}

// isSnoozedNow reports whether v is a snooze with no delay left to wait.
func isSnoozedNow(v settle.Verdict) bool { return v.Action == settle.ActionSnooze && v.Delay == 0 }

// snoozeUncopied settles the snoozed delivery at i, whose copy was rejected for the given reason.
func (c *consumer) snoozeUncopied(s *settleCall, i int, reason string) {
	d := s.delivery(i)
	// The runtime may hold the next snooze for half of the consumer timeout.
	late := time.Since(c.opened)-d.received >= c.settings.timeout(c.ch.server)/3
	result := "it is requeued, and the snooze is not recorded in Delivery.Snoozes"
	if c.policy.countsReturns() {
		result = "it is redelivered by this process, and the server counts an attempt at each stop and before each consumer timeout"
	}
	if c.settings.state.snoozeRejected.CompareAndSwap(false, true) {
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Delivery: &d.Delivery, Err: fmt.Errorf(
			"rabbit: the copy of a snoozed message was %w; %s", &settle.RefusedError{Reason: reason}, result)})
	}
	harmful := c.policy.wouldDrop(frameRelease, &d.native) || c.policy.countsReturns() && (!late || c.policy.cannotReturn(d))
	if harmful || c.stopped() && (c.ordered || c.policy.countsReturns()) {
		c.retainSnoozed(d, s.batch[i].Verdict)
		c.signalSnoozed()
		return
	}
	c.chain.settling.RLock()
	defer c.chain.settling.RUnlock()
	if s.batch[i].Err = c.writeFrame(frameRelease, s.batch[i].Verdict, d); s.batch[i].Err != nil {
		c.outstanding.unclaim(d)
		return
	}
	s.done = append(s.done, d)
}

// retainSnoozed keeps a snoozed delivery unsettled. Receive returns it again, or Close releases it.
func (c *consumer) retainSnoozed(d *delivery, v settle.Verdict) {
	c.unpark(d)
	next := c.successor(d)
	next.snoozed = true
	next.Crashes = backend.CrashesAfter(&d.Delivery, v)
	next.Snoozes = d.snoozesAfter(v)
	c.outstanding.replace(d, next)
}

func isSnoozed(d *delivery) bool { return d.retained && d.snoozed }

// signalSnoozed wakes Receive, which then calls redeliverSnoozed.
func (c *consumer) signalSnoozed() {
	select {
	case c.snoozes.retained <- struct{}{}:
	default:
	}
}

// redeliverSnoozed fills buf with the snoozed deliveries that are due. The caller holds c.recv.mu.
func (c *consumer) redeliverSnoozed(buf []*settle.Delivery) int {
	now := time.Since(c.opened)
	all := c.outstanding.unsettled(func(d *delivery) bool { return isSnoozed(d) && d.due <= now })
	if len(all) > len(buf) {
		all = all[:len(buf)]
		c.signalSnoozed()
	}
	for i, d := range all {
		c.outstanding.handOut(d)
		buf[i] = &d.Delivery
	}
	return len(all)
}
