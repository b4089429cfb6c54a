package rabbit

import (
	"context"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file takes, acks and requeues the messages of a walk. It avoids two behaviours of quorum queues
// (measured on 4.3):
//   - A delivery that is still on its way when its consumer is cancelled is requeued unseen. Each
//     consumer therefore receives one window of messages, and none is acked until it is cancelled.
//   - A channel buffers acks while many are pending, and discards them when it closes. A transaction
//     sends the acks of one consumer to the queue as one command.

const (
	idleTime     = 200 * time.Millisecond // time without a delivery before the queue's length is checked
	requeueTime  = 100 * time.Microsecond // the time allowed for requeuing one message
	requeueBatch = 8 * maxWindow          // the server reorders the nacks of too many consumers
	maxIdle      = 5 * time.Second        // how long a queue with messages may deliver none
	countTime    = 250 * time.Millisecond // the server's timeout for counting a quorum queue
	maxBehind    = 40 * time.Second       // how long a reply may wait behind deliveries on a slow link
)

// requestFunc makes a request on a channel.
type requestFunc func(context.Context, func(*amqp.Channel) error) error

// requestContext returns a context for requests whose replies may arrive behind deliveries. It
// outlives ctx by maxBehind.
func (w *walk) requestContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return ctxtime.Outlive(w.broker.ctx, ctx, maxBehind)
}

// do makes a request on the walk's channel. The end of ctx does not abandon the request, because
// that would close the channel and cost each held message an attempt.
func (w *walk) do(ctx context.Context, request func(*amqp.Channel) error) error {
	ctx, cancel := w.requestContext(ctx)
	defer cancel()
	w.ahead.waiting()
	err := w.ch.do(ctx, request)
	if err != nil && w.broker.ctx.Err() == nil && w.ch.conn.IsClosed() {
		return w.ch.lost()
	}
	return err
}

// state returns the numbers of ready messages and consumers. The server reports zeros for a quorum
// queue that does not answer within countTime (measured on 4.3). A slow zero is therefore checked
// again, but only until maxIdle, because the network may be the cause.
func (w *walk) state(ctx context.Context, do requestFunc) (amqp.Queue, error) {
	for began := time.Now(); ; {
		asked := time.Now()
		state, err := queueState(ctx, do, w.queue)
		if state.Messages > 0 || err != nil || time.Since(asked) < countTime || time.Since(began) > maxIdle {
			return state, err
		}
	}
}

// nextWindow returns how many messages to ask for. Windows start at one message and grow, so that a
// short walk takes few messages.
func (w *walk) nextWindow() int {
	w.window = max(1, min(4*w.window, maxWindow, windowBytes/max(w.largest, 1)))
	n := min(w.window, max(w.left, len(w.moves)))
	if w.visiting && w.query.Limit > 0 {
		n = min(n, max(w.query.Limit-w.shown, w.skipped))
	}
	return n
}

// take returns the next messages: a whole window, or its next part if the bodies exceed windowBytes.
func (w *walk) take(ctx context.Context) []amqp.Delivery {
	receive := w.receive
	if w.useGet {
		receive = w.get
	}
	batch, err := receive(ctx)
	if err != nil {
		w.abort(err)
	}
	for i := range batch {
		w.largest = max(w.largest, len(batch[i].Body))
	}
	if slices.ContainsFunc(batch, isCounted) {
		w.window = min(w.window, countedWindow/4)
	}
	return batch
}

// get takes a window with basic.get, which costs a round trip for each message.
func (w *walk) get(ctx context.Context) (batch []amqp.Delivery, err error) {
	n := w.nextWindow()
	size := 0
	for len(batch) < n && size < windowBytes {
		var d amqp.Delivery
		var ok bool
		err := w.do(ctx, func(ch *amqp.Channel) (err error) {
			d, ok, err = ch.Get(w.queue, false)
			return err
		})
		if err != nil {
			return batch, err
		}
		if !ok {
			w.left = min(w.left, len(batch))
			break
		}
		batch = append(batch, d)
		size += len(d.Body)
	}
	return batch, nil
}

// tag returns the current consumer's tag. The server requeues the messages of several consumers in
// the order of their tags.
func (w *walk) tag() string { return fmt.Sprintf("%s.dead.%09d", consumerTag, w.consumers) }

// subscribe starts a consumer for the next window.
func (w *walk) subscribe(ctx context.Context) error {
	w.consumers++
	tag := w.tag()
	window := w.nextWindow()
	var deliveries <-chan amqp.Delivery
	err := w.do(ctx, func(ch *amqp.Channel) (err error) {
		if err = ch.Qos(window, 0, false); err != nil {
			return err
		}
		// The low priority lets the queue's regular consumers go first.
		deliveries, err = ch.Consume(w.queue, tag, false, false, false, false, amqp.Table{"x-priority": int32(-1)})
		return err
	})
	if err != nil {
		return err
	}
	w.deliveries = deliveries
	w.expected = window
	return nil
}

// unsubscribe cancels the current consumer, and appends its remaining deliveries to batch.
func (w *walk) unsubscribe(ctx context.Context, batch []amqp.Delivery) ([]amqp.Delivery, error) {
	tag := w.tag()
	deliveries := w.deliveries
	w.deliveries = nil
	if err := w.do(ctx, func(ch *amqp.Channel) error { return ch.Cancel(tag, false) }); err != nil {
		return batch, err
	}
	for d := range deliveries {
		batch = append(batch, d)
	}
	return batch, nil
}

// receive takes a window with a consumer. The consumer remains if windowBytes is reached first.
func (w *walk) receive(ctx context.Context) (batch []amqp.Delivery, err error) {
	if w.deliveries == nil {
		if err := w.subscribe(ctx); err != nil {
			return nil, err
		}
	}
	size := 0
	progress := time.Now()
	idle := time.NewTimer(idleTime)
	defer idle.Stop()
	for w.expected > 0 {
		if size >= windowBytes {
			return batch, nil
		}
		w.ahead.waiting()
		idle.Reset(idleTime)
		select {
		case d, open := <-w.deliveries:
			if !open {
				w.deliveries = nil
				if w.ch.IsClosed() {
					return batch, w.ch.lost()
				}
				return batch, errCancelled
			}
			w.ahead.took(len(d.Body))
			w.expected--
			batch = append(batch, d)
			size += len(d.Body)
			progress = time.Now()
		case <-idle.C:
			waited := time.Since(progress)
			state, err := w.state(ctx, w.do)
			switch {
			case err != nil:
				w.deliveries = nil
				return batch, err
			case state.Messages == 0: // they expired, or others took them
				batch, err = w.unsubscribe(ctx, batch)
				w.left = min(w.left, len(batch))
				return batch, err
			case waited > maxIdle:
				w.abort(fmt.Errorf("the server delivers none of its %d messages: the queue has a single active consumer elsewhere", state.Messages))
				return w.unsubscribe(ctx, batch)
			case ctx.Err() != nil && w.hasConsumers:
				w.abort(context.Cause(ctx))
				return w.unsubscribe(ctx, batch)
			}
		}
	}
	return w.unsubscribe(ctx, batch)
}

// removal is a message to ack.
type removal struct {
	tag    uint64
	letter *deadletter.Letter // nil for a move, which the caller did not request
	copied bool
}

// remove acks d at the next commit, and then reports the result if l is not nil. copied reports that
// a copy of d is confirmed.
func (w *walk) remove(d *amqp.Delivery, l *deadletter.Letter, copied bool) {
	if l != nil && w.deliveries != nil { // the bodies of this window do not fit in memory
		short := *l
		short.Message.Body = nil
		l = &short
	}
	w.removals = append(w.removals, removal{tag: d.DeliveryTag, letter: l, copied: copied})
}

// commit acks the removed messages, and reports the results once the server has confirmed that.
func (w *walk) commit(ctx context.Context) {
	removals := w.removals
	w.removals = nil
	if len(removals) == 0 {
		return
	}
	wasOpen := !w.ch.IsClosed()
	err := w.do(ctx, func(ch *amqp.Channel) error {
		for _, r := range removals {
			if err := ch.Ack(r.tag, false); err != nil {
				return err
			}
		}
		return ch.TxCommit()
	})
	if err != nil {
		w.abort(err)
	}
	for _, r := range removals {
		switch {
		case r.letter == nil:
		case err != nil && (r.copied || wasOpen):
			w.query.Tell(r.letter, backend.UnconfirmedRemoval(r.copied, err))
		default:
			w.query.Tell(r.letter, err)
		}
	}
}

// requeue nacks messages, and waits until they are ready again.
func (w *walk) requeue(ctx context.Context, tags []uint64) error {
	slices.Sort(tags)
	for part := range slices.Chunk(tags, requeueBatch) {
		before, err := w.state(ctx, w.do)
		if err != nil {
			return err
		}
		err = w.do(ctx, func(ch *amqp.Channel) error {
			for _, tag := range part {
				if err := ch.Nack(tag, false, true); err != nil {
					return err
				}
			}
			return ch.TxCommit()
		})
		if err != nil {
			return err
		}
		err = w.await(ctx, w.do, len(part), func(q amqp.Queue) bool { return q.Messages >= before.Messages+len(part) })
		if err != nil {
			return err
		}
	}
	return nil
}

// release requeues the held messages. It waits until the queue has applied that and all acks, so that
// the next walk sees the result.
//
// From 4.3 on it nacks them, which costs no attempt on a quorum queue. On 3.10 a nack costs an
// attempt and moves them to the end. Closing the channel costs the same there, and keeps the order.
func (w *walk) release(ctx context.Context) error {
	if w.ch.IsClosed() || w.ch.abandoned.Load() {
		return nil // the server requeues them
	}
	at := w.broker.declarer(w.link)
	defer at.close()
	want := 0
	if w.ch.server.atLeast(4, 3) {
		if err := w.requeue(ctx, w.held); err != nil {
			return err
		}
	} else if len(w.held) > 0 {
		before, err := w.state(ctx, w.do)
		if err != nil {
			return err
		}
		want = before.Messages + len(w.held)
		if err := w.do(ctx, (*amqp.Channel).Close); err != nil {
			return err
		}
	}
	ctx, cancel := w.requestContext(ctx)
	defer cancel()
	// A quorum queue counts a cancelled consumer until its messages are settled.
	return w.await(ctx, at.do, len(w.held), func(q amqp.Queue) bool {
		return q.Messages >= want && (q.Consumers == 0 || w.hasConsumers || !w.quorum)
	})
}

// await polls the queue until done returns true, or until it has had the time to requeue n messages.
// A busy server can take seconds. Other consumers may take the messages first, and then the count
// never arrives, so the wait is short if there are any.
func (w *walk) await(ctx context.Context, do requestFunc, n int, done func(amqp.Queue) bool) error {
	patience := maxIdle
	if w.hasConsumers {
		patience = idleTime
	}
	patience += time.Duration(n) * requeueTime
	for until := time.Now().Add(patience); time.Now().Before(until); time.Sleep(time.Millisecond) {
		state, err := w.state(ctx, do)
		if err != nil || done(state) {
			return err
		}
	}
	return nil
}
