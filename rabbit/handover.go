package rabbit

import (
	"context"
	"errors"
	"math"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file passes a queue with a single active consumer on to the next consumer, in order.
//
// The server activates the next consumer as soon as this one is cancelled, and sends it the messages
// behind those prefetched here. So Stop leaves the consumer active, and released deliveries are
// retained. They go back together at Close, when no handler runs any more.

var (
	errHandoverCounts = errors.New("rabbit: before RabbitMQ 4.3, a quorum queue with a single active consumer counts an attempt for " +
		"each prefetched message at a stop or pause; allow for one more attempt in MaxAttempts and in a delivery-limit policy, or upgrade the server")
	errHandoverReorders = errors.New("rabbit: prefetched messages at their attempt limit could not be handled before the stop; " +
		"they move to the end of the queue, out of order; raise MaxAttempts or DrainTimeout, or lower Prefetch")
)

// handOver prepares the close of the channel. The caller holds c.receiving.
func (c *consumer) handOver(ctx context.Context) {
	if !c.policy.quorum.Load() {
		return // closing the channel requeues all messages in order, and nothing counts that
	}
	c.collect(ctx, true)
	left, snoozed := c.open.unsettled(anyDelivery), c.open.unsettled(isSnoozed)
	if c.policy.countsReturns() && len(snoozed) > 0 && len(snoozed) < len(left) {
		// Snoozed messages have no position to keep, so they need not pay for the ordered return.
		c.lastChance.Store(true)
		c.settleAll(ctx, settle.ActionRelease, snoozed)
		c.collect(ctx, true)
		left, snoozed = c.open.unsettled(anyDelivery), c.open.unsettled(isSnoozed)
	}
	switch {
	case len(left) == len(snoozed): // there is no order to keep
		c.returnAll(ctx)
	case !c.policy.countsReturns() && !c.mustClose(left):
		c.returnInOrder(ctx)
	case slices.ContainsFunc(left, c.policy.cannotReturn):
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errHandoverReorders})
		c.returnAll(ctx)
	default:
		// Only closing the channel returns the messages and ends the consumer in one step.
		c.ackWithheld(ctx)
		if c.behind.Load() >= maxPassedOn {
			_ = c.visit(ctx, nil) // flushes the acks; it waits behind this consumer and gets nothing
		}
	}
}

// mustClose reports whether a quorum queue from 4.3 on is handed over by closing the channel. Without a
// withheld ack, only that keeps the order for a waiting consumer, and it costs each delivery an attempt.
// A session that started paused does not pay that: it was active too briefly for a consumer to wait.
func (c *consumer) mustClose(left []*delivery) bool {
	return c.started && !c.hasWithheld() && c.settings.single() &&
		!slices.ContainsFunc(left, isSnoozed) && !slices.ContainsFunc(left, c.policy.cannotReturn)
}

// returnInOrder returns the deliveries of a quorum queue from 4.3 on. Closing the channel would count
// a failure for each, and after a plain nack this consumer would get them again.
//
// A waiting consumer with a higher priority makes the server stop serving this one. It stays active and
// unserved, also after the other has gone, as long as one delivery is unsettled. That is a handled
// message whose ack is withheld. Without one it is the last prefetched message, which a waiting
// consumer then gets late.
//
// The unserved consumer must be cancelled. If its channel closes first, the server keeps it, later
// activates it again, and the queue stops delivering.
func (c *consumer) returnInOrder(ctx context.Context) {
	if c.visit(ctx, amqp.Table{"x-priority": int32(math.MaxInt32)}) != nil {
		return
	}
	c.collect(ctx, false)
	left := c.open.unsettled(anyDelivery)
	if !c.hasWithheld() && len(left) > 0 {
		left = left[:len(left)-1]
	}
	c.lastChance.Store(true)
	c.settleAll(ctx, settle.ActionRelease, left)
	c.returnAll(ctx)
}

func anyDelivery(*delivery) bool { return true }

func (c *consumer) hasWithheld() bool {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	return len(c.withheld) > 0
}

// strandedInOrder returns the retained deliveries that must be handled for an ordered handover.
func (c *consumer) strandedInOrder(ctx context.Context) []*delivery {
	if !c.policy.quorum.Load() {
		return nil
	}
	c.collect(ctx, true)
	first := c.stoppedAt == 0
	if first {
		c.stoppedAt = c.newest // a retry that arrives later does not prolong the stop
	}
	all := c.open.unsettled(isStranded)
	if !c.policy.countsReturns() {
		if first && !c.hasWithheld() { // returnInOrder needs one handled message
			return all[:min(len(all), 1)]
		}
		return nil
	}
	// A message is returned once at most, because a policy may set a lower limit than we know.
	for i, d := range slices.Backward(all) {
		if c.policy.cannotReturn(d) || d.counts.server > 0 && d.native.DeliveryTag <= c.stoppedAt {
			return all[:i+1]
		}
	}
	return nil
}
