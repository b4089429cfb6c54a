package rabbit

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file stops a session without harm to the messages that no handler has started. At a graceful
// stop or a pause the runtime calls, in this order:
//
//  1. Stop, which makes Receive fail, cancels the consumer and releases the deliveries that
//     Receive never returned.
//  2. Settle, for the handlers that finish and to release the runtime's prefetched deliveries.
//  3. stranded, for messages that cannot be released safely. The runtime handles those instead.
//  4. Close, which returns the remaining deliveries, waits for the queue to apply the settlements
//     (see awaitSettlements) and closes the channel.
//
// A release is a basic.nack, which costs no attempt on a classic queue, or on a quorum queue from
// 4.3 on. Before 4.3 a quorum queue counts every return toward its delivery limit, and a policy may
// set that limit where no client can see it. There each message is replaced by a copy, and one that
// cannot be copied is stranded.
//
// A delivery is retained while the session keeps it unsettled for a later release or handler call.
// An ordered session retains its deliveries, and does not cancel, until Close: see consumer_handover.go.
// planStop decides which case applies.

const (
	// quietTime without a delivery means that a consumer with free prefetch is not being served.
	quietTime = 50 * time.Millisecond
	// maxCollect bounds the wait for a full prefetch or for quietTime.
	maxCollect = 3 * time.Second
)

// Stop implements [settle.Consumer].
func (c *consumer) Stop(ctx context.Context) error {
	c.endReceiving()
	defer c.recv.mu.Unlock()
	if plan := c.stopPlan(); plan.handover != noHandover {
		c.acks.withholding.Store(plan.handover == handoverByNack) // see returnInOrder
		return nil
	}
	if err := c.cancel(ctx); err != nil {
		return err
	}
	c.settleAll(ctx, settle.ActionRelease, c.outstanding.unsettled(isRetained))
	return nil
}

// endReceiving makes Receive return and takes over its state. The caller unlocks c.recv.mu.
func (c *consumer) endReceiving() {
	c.life.enter(phaseStopping)
	c.recv.mu.Lock()
}

// cancel ends the consumer on the server and retains the deliveries that Receive has not taken. The
// caller holds c.recv.mu.
func (c *consumer) cancel(ctx context.Context) error {
	if c.recv.cancelSent {
		return nil
	}
	c.recv.cancelSent = true
	select {
	case c.chain.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-c.chain.turn }()
	if c.policy.countsReturns() {
		// The server requeues a delivery that is in transit during a cancel, and counts an attempt.
		// So block acks and fill the prefetch first: then no delivery is in transit.
		// The copy of a snoozed message must not arrive during the cancel either.
		c.snoozes.publishing.Lock()
		defer c.snoozes.publishing.Unlock()
		c.chain.settling.Lock()
		defer c.chain.settling.Unlock()
		c.collect(ctx, true)
	}
	c.acks.framesSinceCancel.Store(0)
	if err := c.ch.do(ctx, func(ch *amqp.Channel) error { return ch.Cancel(c.chain.newest.Load().tag, false) }); err != nil {
		return err
	}
	for from := c.chain.current.Load(); from != nil; {
		select {
		case native, open := <-from.deliveries:
			from = c.retainReceived(from, &native, open)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// collect retains deliveries until the prefetch is full or the queue has no more to send.
// expectMore is true if the server may still deliver to this consumer. The caller holds c.recv.mu.
func (c *consumer) collect(ctx context.Context, expectMore bool) {
	quiet := time.NewTimer(quietTime)
	limit := time.NewTimer(maxCollect)
	defer quiet.Stop()
	defer limit.Stop()
	for from := c.chain.current.Load(); from != nil && !c.chain.newest.Load().full(); quiet.Reset(quietTime) {
		select {
		case native, open := <-from.deliveries:
			from = c.retainReceived(from, &native, open)
		case <-quiet.C:
			if standby := c.ordered && c.recv.lastTag == 0; standby || !expectMore || !c.hasBacklog(ctx) {
				return
			}
		case <-limit.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// retainReceived retains a delivery that was read from a consumer. It returns the consumer to read
// next, or nil if there is none.
func (c *consumer) retainReceived(from *serverConsumer, native *amqp.Delivery, open bool) *serverConsumer {
	if !open {
		return c.nextConsumer(from)
	}
	d := &delivery{native: *native, from: from, retained: true}
	c.accept(d)
	c.outstanding.add([]*delivery{d})
	return from
}

// hasBacklog reports whether the queue has ready messages.
func (c *consumer) hasBacklog(ctx context.Context) bool {
	// An abandoned request closes the channel, which would cost every delivery an attempt.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxCollect)
	defer cancel()
	var q amqp.Queue
	err := c.ch.do(ctx, func(ch *amqp.Channel) (err error) {
		q, err = ch.QueueDeclarePassive(c.policy.queue, true, false, false, false, nil)
		return err
	})
	return err == nil && q.Messages > 0
}

// retain keeps a released delivery unsettled on the server. The runtime regards d as settled, so a
// new delivery takes its place.
func (c *consumer) retain(d *delivery) {
	next := c.successor(d)
	if d.failure != nil && d.failure.kept {
		next.snoozed = true // it has lost its position, and a handler would only dead-letter it again
	}
	c.outstanding.replace(d, next)
}

// successor returns a retained delivery of the same message as d.
func (c *consumer) successor(d *delivery) *delivery {
	next := &delivery{native: d.native, from: d.from, received: d.received, pendingCopy: d.pendingCopy, retained: true, snoozed: d.snoozed}
	c.decode(next)
	next.Snoozes = d.Snoozes // the first decode removed the header
	next.Crashes = d.Crashes
	return next
}

func isRetained(d *delivery) bool { return d.retained }

// isStranded excludes snoozed deliveries, which a handler would only snooze again.
func isStranded(d *delivery) bool { return d.retained && !d.snoozed }

// retainUncopied retains the released and snoozed deliveries of a stopping session whose copies failed.
func (c *consumer) retainUncopied(s *settleCall) {
	for i := range s.batch {
		b := &s.batch[i]
		if b.Verdict.Action != settle.ActionRelease && !isSnoozedNow(b.Verdict) || b.Err == nil || errors.Is(b.Err, settle.ErrSessionLost) {
			continue
		}
		d, err := c.claim(b.Delivery)
		if err != nil {
			continue
		}
		if isSnoozedNow(b.Verdict) {
			c.retainSnoozed(d, b.Verdict)
		} else {
			if c.copies.releaseFailed.CompareAndSwap(false, true) {
				c.logger.Warn("rabbit: cannot republish prefetched messages; handling them before the stop completes", "error", b.Err)
			}
			c.retain(d)
		}
		b.Err = nil
	}
}

// stranded implements [settle.Traits.Stranded].
func (c *consumer) stranded(ctx context.Context) []*settle.Delivery {
	c.recv.mu.Lock()
	defer c.recv.mu.Unlock()
	var all []*delivery
	switch c.stopPlan().handover {
	case noHandover:
		if all = c.outstanding.unsettled(isStranded); len(all) == 0 {
			c.ackWithheld(ctx) // a pause may keep the session open for long
		}
	case handoverByNack, handoverByClose:
		all = c.strandedInOrder(ctx)
	}
	var got []*settle.Delivery
	for _, d := range all[:min(len(all), c.settings.workerCapacity())] {
		if !dueOf(&d.native, c.traits.Delay).IsZero() {
			break // its delay is not over
		}
		c.acks.withholding.Store(true) // its ack would let the server send another message
		c.outstanding.handOut(d)
		got = append(got, &d.Delivery)
	}
	return got
}

// settleAll settles deliveries that the runtime does not have.
func (c *consumer) settleAll(ctx context.Context, action settle.Action, all []*delivery) {
	batch := make([]settle.Settlement, len(all))
	for i, d := range all {
		batch[i] = settle.Settlement{Delivery: &d.Delivery, Verdict: settle.Verdict{Action: action}}
	}
	c.settleOwn(ctx, batch)
}

// Close implements [settle.Consumer].
func (c *consumer) Close(ctx context.Context) error {
	c.background.cancel()
	c.endReceiving()
	defer c.recv.mu.Unlock()
	c.background.close(ctx)
	if c.marker != nil {
		defer c.marker.close(ctx) // last, so that released marks do not return to this session
	}
	ended := c.isClosed()
	// 3.10 ends the connection for a nack to a stream.
	if f := c.settings.state.info.Load(); !ended && (f == nil || f.kind != streamKind) {
		switch c.stopPlan().handover {
		case noHandover:
			c.returnAll(ctx)
		case handoverByNack, handoverByClose:
			c.handOver(ctx)
		case handoverClassic: // closing the channel is enough
		}
		c.ackWithheld(ctx) // none are left, unless a request failed
	}
	c.life.enter(phaseClosed)
	<-c.life.watchDone
	if ended {
		return nil
	}
	return c.ch.close(ctx)
}

// returnAll cancels the consumer and returns all unsettled deliveries. From 4.3 on that is free,
// whereas closing the channel would count a failure for each.
func (c *consumer) returnAll(ctx context.Context) {
	if c.cancel(ctx) != nil {
		return
	}
	c.ackWithheld(ctx)
	c.life.enter(phaseReturning)
	c.replaceByCopies(ctx)
	_ = c.ch.Nack(0, true, true) // tag 0 means all unsettled deliveries
	c.awaitSettlements(ctx)
}

// replaceByCopies copies the unsettled deliveries that a nack would harm, and reports those that remain.
func (c *consumer) replaceByCopies(ctx context.Context) {
	all := c.outstanding.unsettled(c.policy.releasesByCopy)
	if len(all) == 0 {
		return
	}
	copying, cancel := context.WithTimeout(ctx, copyTimeout/2) // the channel must still close
	defer cancel()
	c.settleAll(copying, settle.ActionRelease, all)
	if left := c.outstanding.unsettled(func(d *delivery) bool { return d.retained && c.policy.releasesByCopy(d) }); len(left) > 0 {
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: left[0].ID, Err: fmt.Errorf(
			"rabbit: %d prefetched messages could be neither republished nor handled before the stop; the server counts their return "+
				"and drops or dead-letters those at the delivery limit; raise DrainTimeout, lower Prefetch, or use RabbitMQ 4.3 or later", len(left))})
	}
}

// ackWithheld writes the withheld acks and ends the withholding. See ackState.
func (c *consumer) ackWithheld(ctx context.Context) {
	c.acks.withholding.Store(false)
	c.acks.turn <- struct{}{}
	all := c.acks.withheld
	c.acks.withheld = nil
	<-c.acks.turn
	for _, d := range all {
		c.outstanding.unclaim(d)
	}
	c.settleAll(ctx, settle.ActionAck, all)
}

// maxForwarded is how many settlement frames a channel forwards before a quorum queue has applied
// the first of them. It buffers the others and discards them when it closes (measured on 3.10 and
// 4.3).
const maxForwarded = 32

// awaitSettlements keeps the close of the channel from discarding settlements, if more than
// maxForwarded may be buffered. AMQP has no request for that, but basic.consume, basic.cancel and
// basic.get are answered only after the queue has applied them.
func (c *consumer) awaitSettlements(ctx context.Context) {
	if c.acks.framesSinceCancel.Load() < maxForwarded {
		return
	}
	switch c.stopPlan().flush {
	case flushByConsumer:
		_ = c.consumeBriefly(ctx, nil)
		_ = c.ch.Nack(0, true, true) // the delivery that it may have received
	case flushByGet:
		d := &delivery{from: c.chain.newest.Load(), retained: true}
		got := false
		err := c.ch.do(ctx, func(ch *amqp.Channel) (err error) {
			d.native, got, err = ch.Get(c.policy.queue, false)
			return err
		})
		if err == nil && got {
			c.decode(d)
			c.outstanding.add([]*delivery{d})
			c.replaceByCopies(ctx)
		}
	}
}

// consumeBriefly starts a second consumer on the session's channel and cancels it.
func (c *consumer) consumeBriefly(ctx context.Context, args amqp.Table) error {
	return c.ch.do(ctx, func(ch *amqp.Channel) error {
		const tag = consumerTag + ".last"
		if err := ch.Qos(1, 0, false); err != nil {
			return err
		}
		if _, err := ch.Consume(c.policy.queue, tag, false, false, false, false, args); err != nil {
			return err
		}
		return ch.Cancel(tag, false)
	})
}
