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

// handOver prepares the close of an ordered session on a quorum queue. The caller holds c.recv.mu.
func (c *consumer) handOver(ctx context.Context) {
	c.collect(ctx, true)
	left := c.outstanding.unsettled(anyDelivery)
	snoozed := c.outstanding.unsettled(isSnoozed)
	if c.stopPlan().handover == handoverByClose && len(snoozed) > 0 && len(snoozed) < len(left) {
		// Snoozed messages have no position to keep, so they need not pay for the ordered return.
		c.life.enter(phaseReturning)
		c.settleAll(ctx, settle.ActionRelease, snoozed)
		c.collect(ctx, true)
		left = c.outstanding.unsettled(anyDelivery)
		snoozed = c.outstanding.unsettled(isSnoozed)
	}
	switch c.stopPlan().returnMethod(leftovers{
		total: len(left), snoozed: len(snoozed), atLimit: slices.ContainsFunc(left, c.policy.cannotReturn),
		ackWithheld: c.hasWithheld(), standbyPossible: c.recv.started && c.settings.singleActive(),
	}) {
	case returnPlain:
		c.returnAll(ctx)
	case returnOrdered:
		c.returnInOrder(ctx)
	case returnBreakingOrder:
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errHandoverReorders})
		c.returnAll(ctx)
	case returnByClose:
		// Only closing the channel returns the messages and ends the consumer in one step.
		c.ackWithheld(ctx)
		if c.acks.framesSinceCancel.Load() >= maxForwarded {
			_ = c.consumeBriefly(ctx, nil) // flushes the acks; it waits behind this consumer and gets nothing
		}
	}
}

// returnInOrder returns the deliveries of a quorum queue from 4.3 on. Closing the channel would
// count a failure for each, and after a plain nack this consumer would get them again.
//
// It briefly starts a consumer with a higher priority, which makes the server stop sending to this
// one. This consumer is then unserved: it gets no messages, but stays the active consumer for as
// long as it has an unsettled delivery, even after the other consumer has gone. So it can nack its
// messages, and the next consumer takes over only when they are back.
//
// A withheld ack keeps this consumer active. If no ack is withheld, the last prefetched message stays
// unsettled instead, and the next consumer may receive it out of order.
//
// The unserved consumer must be cancelled. If its channel closes first, the server keeps it, later
// activates it again, and the queue stops delivering.
func (c *consumer) returnInOrder(ctx context.Context) {
	if c.consumeBriefly(ctx, amqp.Table{"x-priority": int32(math.MaxInt32)}) != nil {
		return
	}
	c.collect(ctx, false)
	left := c.outstanding.unsettled(anyDelivery)
	if !c.hasWithheld() && len(left) > 0 {
		left = left[:len(left)-1]
	}
	c.life.enter(phaseReturning)
	c.settleAll(ctx, settle.ActionRelease, left)
	c.returnAll(ctx)
}

func anyDelivery(*delivery) bool { return true }

func (c *consumer) hasWithheld() bool {
	c.acks.turn <- struct{}{}
	defer func() { <-c.acks.turn }()
	return len(c.acks.withheld) > 0
}

// strandedInOrder returns the retained deliveries of a quorum queue that must be handled for an
// ordered handover.
func (c *consumer) strandedInOrder(ctx context.Context) []*delivery {
	c.collect(ctx, true)
	first := c.recv.stopTag == 0
	if first {
		c.recv.stopTag = c.recv.lastTag // a retry that arrives later does not prolong the stop
	}
	all := c.outstanding.unsettled(isStranded)
	if c.stopPlan().handover != handoverByClose {
		if first && !c.hasWithheld() { // returnInOrder needs one handled message
			return all[:min(len(all), 1)]
		}
		return nil
	}
	// Handle the messages that the server has requeued before, because a policy may set a delivery
	// limit that the client cannot see.
	for i, d := range slices.Backward(all) {
		if c.policy.cannotReturn(d) || d.counts.server > 0 && d.native.DeliveryTag <= c.recv.stopTag {
			return all[:i+1]
		}
	}
	return nil
}
