package rabbit

import (
	"context"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle/deadletter"
)

// This file starts and ends the consumers of a walk, and sends their acks. It avoids two behaviours
// of quorum queues (measured on 4.3):
//   - A delivery that is still on its way when its consumer is cancelled is requeued unseen. The
//     queue drops it if it is past the delivery limit.
//   - A channel buffers acks while the queue is busy, and discards them when it closes.

// tag returns the current consumer's tag. The server requeues the messages of several consumers in
// the order of their tags.
func (w *walk) tag() string { return fmt.Sprintf("%s.dead.%06d", consumerTag, w.consumers) }

// consume starts a consumer whose prefetch suits the message sizes seen so far.
func (w *walk) consume(ctx context.Context) error {
	if w.query.Limit > 0 && w.largest == 0 {
		return w.subscribe(ctx, min(w.query.Limit, maxWindow))
	}
	return w.subscribe(ctx, min(w.idealWindow(), max(4*w.window, firstWindow)))
}

// subscribe starts a consumer with the given prefetch.
func (w *walk) subscribe(ctx context.Context, window int) error {
	w.heldEarlier += w.held
	w.window, w.held, w.earlierTag, w.lateAcks = window, 0, w.lastTag, 0
	w.credit.Store(int64(window))
	w.consumers++
	w.cancelling = false
	return w.do(ctx, func(ch *amqp.Channel) (err error) {
		if err = ch.Qos(window, 0, false); err != nil {
			return err
		}
		// The low priority lets the queue's regular consumers go first.
		w.deliveries, err = ch.Consume(w.queue, w.tag(), false, false, false, false, amqp.Table{"x-priority": int32(-1)})
		return err
	})
}

// took records a delivery of the current consumer.
func (w *walk) took(d *amqp.Delivery) {
	w.ahead.took(len(d.Body))
	w.credit.Add(-1)
	w.lastTag = d.DeliveryTag
}

// remove acks a dead letter, and reports the result if l is not nil.
func (w *walk) remove(l *deadletter.Letter, tag uint64) {
	err := w.ack(tag)
	if l != nil {
		w.query.Tell(l, err)
	}
}

// ack sends an ack, and ends the walk if that fails. On a queue with a delivery limit it postpones the
// ack during a cancellation, because an ack lets the server send another message.
func (w *walk) ack(tag uint64) error {
	switch {
	case w.cancelling && w.pending != nil && w.limit > 0:
		w.postponed = append(w.postponed, tag)
		return nil
	case w.cancelling:
		w.lateAcks++
	case tag > w.earlierTag:
		w.credit.Add(1)
	}
	err := w.ch.Ack(tag, false)
	if err != nil {
		w.fail(writeError(err))
	}
	return err
}

// cancel ends the current consumer. Its deliveries close after the last prefetched message.
func (w *walk) cancel(ctx context.Context) {
	tag, limited := w.tag(), w.limit > 0
	w.cancelling = true
	w.startRequest(func() answer {
		if limited {
			w.awaitDeliveries(ctx)
		}
		return answer{err: w.do(ctx, func(ch *amqp.Channel) error { return ch.Cancel(tag, false) })}
	})
}

// awaitDeliveries waits until the queue has no more deliveries for the channel, because the prefetch
// is full or the queue is empty. It gives up if no message arrives for maxIdle.
func (w *walk) awaitDeliveries(ctx context.Context) {
	var last int64
	for progress := time.Now(); w.credit.Load() > 0; time.Sleep(time.Millisecond) {
		if n, err := w.ready(ctx, w.do); n == 0 || err != nil {
			return
		}
		if credit := w.credit.Load(); credit != last {
			last, progress = credit, time.Now()
		} else if time.Since(progress) > maxIdle {
			return
		}
	}
}

// drain cancels the current consumer and keeps its prefetched messages.
func (w *walk) drain(ctx context.Context) {
	for deliveries := w.deliveries; deliveries != nil || w.pending != nil; {
		if w.pending == nil && !w.cancelling {
			w.cancel(ctx)
		}
		for w.saturated() {
			w.publish(ctx)
			w.settle(ctx, <-w.results)
		}
		w.ahead.waiting()
		select {
		case d, open := <-deliveries:
			if !open {
				deliveries = nil
				continue
			}
			w.took(&d)
			w.keep(ctx, &d)
		case a := <-w.pending:
			w.finishRequest(a)
			if w.ch.abandoned.Load() || w.broker.ctx.Err() != nil {
				deliveries = nil // they may never close
			}
		}
	}
	w.ahead.waiting()
	w.finish(ctx)
}

// flushAcks makes the acks that followed the cancellation reach the queue. Starting and cancelling
// one more consumer does that, because the channel waits for the queue both times. That consumer
// adds at most one ack, which an idle channel does not buffer.
func (w *walk) flushAcks(ctx context.Context) {
	if w.lateAcks <= 1 || w.ch.IsClosed() || w.ch.abandoned.Load() {
		return
	}
	if err := w.subscribe(ctx, 1); err != nil {
		w.fail(err)
		return
	}
	w.drain(ctx)
}
