package pulsar

import (
	"context"
	"fmt"
	"sync"

	"github.com/settlemq/settle"
)

// This file applies verdicts. Finished messages are acknowledged in one round trip, and failed
// messages are redelivered. A message that needs a copy is acknowledged once the copy is confirmed.

// settleCall is the state of one Settle call. Values are reused through a pool.
type settleCall struct {
	batch    []settle.Settlement
	acked    []int       // indexes into batch, to acknowledge
	acks     ackList     // parallel to acked
	copies   []int       // indexes into batch, to copy first
	failed   []*delivery // to redeliver, counting an attempt
	released []int       // indexes into batch, to redeliver without counting
}

var settleCalls = sync.Pool{New: func() any { return new(settleCall) }}

func (s *settleCall) recycle() {
	clear(s.acks[:cap(s.acks)])
	clear(s.failed[:cap(s.failed)])
	*s = settleCall{acked: s.acked[:0], acks: s.acks[:0], copies: s.copies[:0], failed: s.failed[:0], released: s.released[:0]}
	settleCalls.Put(s)
}

// delivery returns the session's record for settlement i.
func (s *settleCall) delivery(i int) *delivery { return s.batch[i].Delivery.Native.(*delivery) }

// ack adds a claimed delivery to the pending acks.
func (s *settleCall) ack(i int) {
	d := s.delivery(i)
	s.acked = append(s.acked, i)
	s.acks = append(s.acks, ackItem{id: d.native.ID(), from: d.from.native, run: d.run, retried: d.ackTried})
	d.ackTried = true
}

// Settle implements [settle.Consumer].
func (c *consumer) Settle(ctx context.Context, batch []settle.Settlement) {
	if c.isLost() {
		for i := range batch {
			batch[i].Err = c.lostErr
		}
		return
	}
	s := settleCalls.Get().(*settleCall)
	defer s.recycle()
	s.batch = batch
	c.claim(s, c.provideFallback(ctx, batch))
	c.resetCrashes(ctx, batch)
	c.redeliver(s.failed)
	for _, i := range s.released {
		c.redeliverAt(s.delivery(i), batch[i].Verdict, dueAfter(batch[i].Verdict.Delay))
	}
	c.acknowledge(ctx, s)
	if len(s.copies) > 0 {
		c.copier.copy(ctx, s)
		// The copies may have used up the deadline, which must not end the session.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.broker.config.OperationTimeout)
		defer cancel()
		c.acknowledge(ctx, s)
	}
}

// claim claims every delivery of the batch and sorts them by the operation that they need. noTopic
// is the result of provideFallback.
func (c *consumer) claim(s *settleCall, noTopic error) {
	c.tracker.mu.Lock()
	defer c.tracker.mu.Unlock()
	for i := range s.batch {
		b := &s.batch[i]
		d, ok := b.Delivery.Native.(*delivery)
		if !ok || d.from.owner != c {
			b.Err = fmt.Errorf("pulsar: %w: the delivery belongs to another session", settle.ErrSessionLost)
			continue
		}
		if b.Err = c.tracker.claim(d); b.Err != nil {
			continue
		}
		op := c.set.operationFor(b.Verdict)
		if b.Verdict.Action == settle.ActionRelease && d.isCopied() {
			op = opAck // the copy is confirmed, and only the ack of the original failed
		}
		if op == opKeep && noTopic == nil {
			op = opCopy
		}
		switch op {
		case opAck:
			s.ack(i)
		case opKeep:
			c.tracker.unclaim(d)
			b.Err = noTopic
		case opCopy:
			s.copies = append(s.copies, i)
		case opNack:
			c.tracker.finish(d)
			s.failed = append(s.failed, d)
		case opRelease:
			c.tracker.finish(d)
			if !c.isStopping() { // otherwise closing the session releases it, without an attempt
				s.released = append(s.released, i)
			}
		default:
			c.tracker.unclaim(d)
			b.Err = settle.Permanent(fmt.Errorf("pulsar: unsupported action: %v", b.Verdict.Action))
		}
	}
}

// acknowledge acknowledges s.acks together and sets their errors.
func (c *consumer) acknowledge(ctx context.Context, s *settleCall) {
	if len(s.acked) == 0 {
		return
	}
	errs := c.ack(ctx, s.acks)
	c.tracker.mu.Lock()
	for j, i := range s.acked {
		err := errs.of(s.acks[j].id)
		s.batch[i].Err = err
		d := s.delivery(i)
		if err == nil {
			c.tracker.acknowledged(d)
		} else {
			c.tracker.unclaim(d)
		}
	}
	c.tracker.mu.Unlock()
	s.acked = s.acked[:0]
	s.acks = s.acks[:0]
}
