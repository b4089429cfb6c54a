package rabbit

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// ackState is the state that a session's Settle calls share to write acks.
type ackState struct {
	each bool          // AckEach: never use the multiple flag
	turn chan struct{} // holds a token while a Settle call writes acks; guards withheld

	// While withholding is set, acks wait in withheld until ackWithheld writes them. A quorum queue
	// before 4.3 has all acks withheld, so that the server sends no more messages. Otherwise one ack
	// is withheld, for returnInOrder.
	withholding atomic.Bool
	withheld    []*delivery

	framesSinceCancel atomic.Int64 // settlement frames of any kind since the last cancel; see awaitSettlements
}

// settleCall is the state of one Settle call. It is pooled, so that settling allocates nothing.
type settleCall struct {
	batch  []settle.Settlement
	acks   []int       // batch indexes to ack
	toCopy []int       // batch indexes that need a copy before their ack
	toKeep []int       // batch indexes of dead letters without a destination
	group  []*delivery // scratch space for the deliveries of acks
	done   []*delivery // written, and still to be removed from the open deliveries

	snoozes bool // toCopy includes a snoozed message that returns to the queue immediately
}

var settleCalls = sync.Pool{New: func() any { return new(settleCall) }}

func (s *settleCall) recycle() {
	clear(s.group[:cap(s.group)])
	clear(s.done[:cap(s.done)])
	*s = settleCall{acks: s.acks[:0], toCopy: s.toCopy[:0], group: s.group[:0], done: s.done[:0]}
	settleCalls.Put(s)
}

// delivery returns the claimed delivery at batch index i.
func (s *settleCall) delivery(i int) *delivery { return s.batch[i].Delivery.Native.(*delivery) }

// Settle implements [settle.Consumer]. It first writes the acks, nacks and rejects that need no
// copy. It then publishes the copies, waits for their confirms and acks their originals.
//
// The server does not reply to these frames, so a nil error means only that the frame was written,
// or that a stopping session has put it aside for Close. If the connection is lost before the frame
// arrives, the message is redelivered.
func (c *consumer) Settle(ctx context.Context, batch []settle.Settlement) {
	if c.marker != nil {
		c.marker.settle(ctx, batch)
		return
	}
	c.settleOwn(ctx, batch)
}

// settleOwn settles deliveries on the consumer's own channel.
func (c *consumer) settleOwn(ctx context.Context, batch []settle.Settlement) {
	if c.isClosed() {
		err := c.ch.lost()
		for i := range batch {
			batch[i].Err = err
		}
		return
	}
	s := settleCalls.Get().(*settleCall)
	defer s.recycle()
	s.batch = batch
	c.chain.settling.RLock()
	c.writeFrames(s)
	c.chain.settling.RUnlock()
	if len(s.toKeep) > 0 {
		c.useFallback(ctx, s)
	}
	if len(s.toCopy) > 0 {
		if s.snoozes {
			c.snoozes.publishing.RLock()
		}
		c.publishCopies(ctx, s)
		if s.snoozes {
			c.snoozes.publishing.RUnlock()
		}
		if c.stopped() {
			c.retainUncopied(s)
		}
		c.chain.settling.RLock()
		defer c.chain.settling.RUnlock()
		c.removeDone(s)
		c.acknowledge(s)
		if err := c.ch.conn.raw.endBatch(); err != nil {
			s.failUnwritten(s.toCopy, err)
		}
	}
}

// failUnwritten fails the given batch entries unless they have an error already. Their frames may
// still have been buffered, by this call or another, when the connection broke.
func (s *settleCall) failUnwritten(at []int, err error) {
	for _, i := range at {
		if s.batch[i].Err == nil {
			s.batch[i].Err = writeError(err)
		}
	}
}

// writeFrames claims each delivery and chooses its frame. It writes the frames that need no copy,
// and lists the other deliveries in s.toCopy and s.toKeep.
func (c *consumer) writeFrames(s *settleCall) {
	if len(s.batch) > 1 {
		c.ch.conn.raw.beginBatch() // send all frames in one write
	}
	defer func() {
		if err := c.ch.conn.raw.endBatch(); err != nil {
			for i := range s.batch {
				if s.batch[i].Err == nil {
					s.batch[i].Err = writeError(err)
				}
			}
			s.toCopy = s.toCopy[:0] // they are lost with the session
			s.toKeep = nil
		}
	}()
	for i := range s.batch {
		b := &s.batch[i]
		var d *delivery
		if d, b.Err = c.claim(b.Delivery); b.Err != nil {
			continue
		}
		if c.waitsInSession(d, b.Verdict) {
			c.retainWaiting(d, b.Verdict.Delay)
			continue
		}
		if b.Verdict.Deferred {
			b.Verdict.Delay = c.policy.deferral(b.Verdict.Delay)
		}
		f := c.policy.frameFor(d.effective(b.Verdict))
		if f == frameRelease && d.failure != nil {
			f = c.policy.releaseFrame(d.failure)
		}
		if f == frameRelease {
			if confirmed, _ := d.pollCopy(); confirmed {
				f = frameAck // an earlier copy has arrived after all
			}
		}
		switch {
		case isSnoozedNow(b.Verdict) && c.ordered && c.stopped() && c.policy.countsReturns():
			c.retainSnoozed(d, b.Verdict) // a copy would come back to this consumer, see handOver
			continue
		case f != frameRelease:
			if c.policy.wouldDrop(f, &d.native) || c.policy.isTrapped(d, d.effective(b.Verdict)) {
				f = frameCopy
			}
		case c.ordered && c.stopped() && !c.life.reached(phaseReturning):
			c.retain(d) // Close returns all of them together, in order
			continue
		case c.policy.releasesByCopy(d):
			f = frameCopy
		}
		switch f {
		case frameAck:
			s.acks = append(s.acks, i)
		case frameCopy:
			s.toCopy = append(s.toCopy, i)
			s.snoozes = s.snoozes || isSnoozedNow(b.Verdict)
		case frameKeep:
			s.toKeep = append(s.toKeep, i)
		default:
			if b.Err = c.writeFrame(f, b.Verdict, d); b.Err != nil {
				c.outstanding.unclaim(d)
				continue
			}
			s.done = append(s.done, d)
		}
	}
	// Remove the nacked and rejected deliveries first, so that they do not break a run of acks.
	c.removeDone(s)
	c.acknowledge(s)
}

// claim reserves a delivery for the calling Settle. It fails if another session received the
// delivery, or if it is already settled.
func (c *consumer) claim(from *settle.Delivery) (*delivery, error) {
	d, ok := from.Native.(*delivery)
	if !ok || d.owner != c {
		return nil, fmt.Errorf("rabbit: %w: the delivery belongs to another session", settle.ErrSessionLost)
	}
	if !c.outstanding.claim(d) {
		return nil, fmt.Errorf("rabbit: %w: the delivery is already settled", settle.ErrLeaseLost)
	}
	return d, nil
}

// removeDone removes s.done from the open deliveries.
func (c *consumer) removeDone(s *settleCall) {
	if len(s.done) > 0 {
		c.outstanding.remove(s.done)
		s.done = s.done[:0]
	}
}

// writeFrame nacks or rejects one delivery. The caller holds chain.settling.
func (c *consumer) writeFrame(f frame, v settle.Verdict, d *delivery) error {
	tag := d.native.DeliveryTag
	var err error
	switch f {
	case frameReject:
		err = c.ch.Reject(tag, false)
	case frameRequeue:
		err = c.ch.Reject(tag, true)
	case frameRelease:
		err = c.ch.Nack(tag, false, true)
	default:
		return settle.Permanent(fmt.Errorf("rabbit: unsupported action: %v", v.Action))
	}
	if err != nil {
		return writeError(err)
	}
	c.acks.framesSinceCancel.Add(1)
	c.freeSlot(d)
	return nil
}

// writeError wraps the error of a frame that could not be written. The channel or its connection is
// gone, so the server requeues the delivery.
func writeError(err error) error { return fmt.Errorf("rabbit: %w: %w", settle.ErrSessionLost, err) }

// acknowledge acks s.acks. Those that form a run at the start of the open deliveries share one
// multiple ack, and each of the others gets its own frame. The caller holds chain.settling.
func (c *consumer) acknowledge(s *settleCall) {
	if len(s.acks) == 0 {
		return
	}
	// One call acks at a time, so that the previous run is removed before the next is computed. That
	// adds no waiting, because amqp091-go also writes one frame at a time.
	c.acks.turn <- struct{}{}
	defer func() { <-c.acks.turn }()
	for _, i := range s.acks {
		s.group = append(s.group, s.delivery(i))
	}
	if c.acks.withholding.Load() {
		n := len(s.group)
		if !c.policy.countsReturns() {
			n = max(0, 1-len(c.acks.withheld)) // returnInOrder needs only one
		}
		c.acks.withheld = append(c.acks.withheld, s.group[:n]...)
		s.acks = slices.Delete(s.acks, 0, n)
		s.group = slices.Delete(s.group, 0, n)
	}
	var upTo uint64
	var groupErr error
	if last := c.outstanding.markAcking(s.group); last != nil && !c.acks.each {
		upTo = last.native.DeliveryTag
		groupErr = c.ch.Ack(upTo, true)
		c.acks.framesSinceCancel.Add(1)
	}
	for j, d := range s.group {
		err := groupErr
		if tag := d.native.DeliveryTag; tag > upTo {
			err = c.ch.Ack(tag, false)
			c.acks.framesSinceCancel.Add(1)
		}
		if err != nil {
			s.batch[s.acks[j]].Err = writeError(err)
			c.outstanding.unclaim(d)
			continue
		}
		c.freeSlot(d)
		s.done = append(s.done, d)
	}
	c.removeDone(s)
	s.acks = s.acks[:0]
	s.group = s.group[:0]
}
