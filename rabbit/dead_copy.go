package rabbit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file publishes the copies that a walk makes: to redrive a dead letter, or to replace one that
// is close to its queue's delivery limit. The original is acked after its copy is confirmed.

const (
	batchCopies = 64 // copies that are published together
	maxBatches  = 4  // concurrent batches; a crash may duplicate their messages
	batchWait   = time.Millisecond
	copyTries   = 4                      // retries of a copy that fails without being rejected
	copyPause   = 250 * time.Millisecond // before the first retry; it grows linearly
)

// deadCopy is the copy of a dead letter, from its creation until it is confirmed or has failed.
type deadCopy struct {
	letter   *deadletter.Letter // nil for a replacement, which the caller did not request
	original *amqp.Delivery
	to       string
	msg      amqp.Publishing
	tries    int
	err      error // of the last try
}

// keep ensures that a dead letter is still in the queue after the walk. Usually it is held and
// requeued. If the server might drop it at the requeue, a copy replaces it.
//
// A copy goes to the end of the queue, so paging would skip or repeat dead letters. All later ones
// are therefore moved too. They include every dead letter that was listed before, and so every
// cursor.
func (w *walk) keep(ctx context.Context, d *amqp.Delivery) {
	if w.moving = w.moving || w.nearLimit(ctx, d); !w.moving {
		w.held++
		return
	}
	l, back := w.read(d)
	w.addCopy(ctx, &deadCopy{original: d, to: w.queue, msg: replacement(d, l, back)})
}

// nearLimit reports whether requeuing d could soon exceed the delivery limit of a quorum queue,
// either a declared limit or the server's default. Before 4.3 every walk counts toward it, and from
// 4.3 on every interrupted walk. From 4.3 on a dead letter may also arrive with a count past the
// limit from its source queue, and the first requeue would drop it.
func (w *walk) nearLimit(ctx context.Context, d *amqp.Delivery) bool {
	spent, _ := count(d.Headers[deliveryCountHeader])
	if spent == 0 || !d.Redelivered {
		return false
	}
	w.probeLimit(ctx)
	return w.limit > 0 && spent >= w.limit-1
}

// probeLimit sets w.limit, unless an earlier call has.
func (w *walk) probeLimit(ctx context.Context) {
	if w.limit != 0 {
		return
	}
	w.limit = -1
	ctx, cancel := w.requestContext(ctx)
	defer cancel()
	at := w.broker.declarer(w.broker.consuming) // on the walk's connection, replies would wait behind messages
	defer at.close()
	f, err := at.probeQueue(ctx, w.queue)
	switch {
	case err != nil:
		w.limit = 1 // an unnecessary copy loses nothing
	case f.kind != "" && f.kind != Quorum.String():
	case w.ch.server.atLeast(4, 0) && (!f.limitKnown || f.limit == noLimit):
		w.limit = defaultDeliveryLimit
	case f.limitKnown && f.limit >= 0:
		w.limit = max(f.limit, 1)
	}
}

// addCopy adds a copy to the next batch.
func (w *walk) addCopy(ctx context.Context, c *deadCopy) {
	w.batch = append(w.batch, c)
	w.copying += len(c.msg.Body)
	if len(w.batch) >= batchCopies {
		w.publish(ctx)
	}
}

// publish sends the current batch in the background. The end of ctx does not stop it, because a dead
// letter may depend on its copy.
func (w *walk) publish(ctx context.Context) {
	if len(w.batch) == 0 {
		return
	}
	batch, tries := w.batch, 0
	w.batch = nil
	out := make([]outgoing, len(batch))
	for i, c := range batch {
		out[i] = outgoing{key: c.to, mandatory: true, msg: c.msg}
		out[i].msg.Headers = maps.Clone(c.msg.Headers) // an abandoned write may still read the old map
		tries = max(tries, c.tries)
	}
	w.inFlight++
	go func() { // finish waits for its result
		time.Sleep(time.Duration(tries) * copyPause)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), copyTimeout)
		defer cancel()
		errs := w.copies.publish(ctx, out, fromSource)
		for i, c := range batch {
			c.err = nil
			if errs != nil {
				c.err = errs[i]
			}
		}
		w.results <- batch
	}()
}

// settle acks the dead letters whose copies are confirmed. It retries or keeps the others.
func (w *walk) settle(ctx context.Context, batch []*deadCopy) {
	w.inFlight--
	for _, c := range batch {
		w.copying -= len(c.msg.Body)
		err, ends := c.err, true
		var config *settle.ConfigError
		switch {
		case err == nil:
			w.remove(c.letter, c.original.DeliveryTag)
			continue
		case errors.As(err, &config):
		case settle.IsPermanent(err), errors.Is(err, errNack), errors.Is(err, settle.ErrUnroutable):
			err, ends = unclassified(err), false
		case c.tries < copyTries && (w.err == nil || c.letter == nil && !w.ch.IsClosed()):
			c.tries++
			w.copying += len(c.msg.Body)
			w.batch = append(w.batch, c)
			continue
		default:
			err = copyError(err)
		}
		if c.letter == nil {
			w.held++
			w.fail(fmt.Errorf("cannot replace a dead letter that is at its queue's delivery limit, so the server may drop it: %w", err))
			continue
		}
		if ends {
			w.fail(err)
		}
		w.query.Tell(c.letter, err)
		w.keep(ctx, c.original)
	}
}

// saturated reports whether copies must be confirmed before the walk takes another message.
func (w *walk) saturated() bool { return w.inFlight >= maxBatches || w.copying >= windowBytes }

// finish publishes the remaining copies and waits for all results.
func (w *walk) finish(ctx context.Context) {
	for w.inFlight > 0 || len(w.batch) > 0 {
		w.publish(ctx)
		w.settle(ctx, <-w.results)
	}
}
