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
	maxBatches  = 4  // that are published at once: what is killed then may arrive twice
	batchWait   = time.Millisecond
	copyTries   = 4                      // of a copy that nobody refuses, and that does not arrive
	copyPause   = 250 * time.Millisecond // before the second; each further one is that much longer
)

// copied is a letter on its way.
type copied struct {
	letter *deadletter.Letter // nil: it stays, and nobody asked for the copy
	of     *amqp.Delivery
	to     string
	msg    amqp.Publishing
	tries  int
	err    error // of the last try
}

// stays sees to it that a letter is still there after the walk: it goes back with the others or, if the server would drop it then, a copy takes its place.
//
// A copy goes to the end of the queue, so paging would skip or repeat letters. All letters after it
// are therefore moved too. They include every letter that was listed before, and so every cursor.
func (w *walk) stays(ctx context.Context, d *amqp.Delivery) {
	if w.moving = w.moving || w.worn(ctx, d); !w.moving {
		w.kept++
		return
	}
	l, back := w.read(d)
	w.copy(ctx, &copied{of: d, to: w.queue, msg: anew(d, l, back)})
}

// worn reports whether the server would soon drop a letter for being given back: a quorum queue that somebody declared with a
// delivery limit, or without a word about it, gives up what was looked at as it does what failed. Before 4.3 each look counts, later each that breaks off.
// From 4.3 on a letter can also come with a count past the limit, from the quorum queue that it died in: the first return drops it.
func (w *walk) worn(ctx context.Context, d *amqp.Delivery) bool {
	spent, _ := count(d.Headers[deliveryCountHeader])
	if spent == 0 || !d.Redelivered {
		return false
	}
	if w.limit == 0 {
		w.limit = -1
		ctx, cancel := w.unhurried(ctx)
		defer cancel()
		at := w.broker.declarer(w.broker.consuming) // on our own, the answers would come behind the letters
		defer at.close()
		f, err := at.ask(ctx, w.queue)
		switch {
		case err != nil:
			w.limit = 1 // a copy too many loses nothing
		case f.kind != "" && f.kind != Quorum.String():
		case w.ch.server.atLeast(4, 0) && (!f.limited || f.limit == noLimit):
			w.limit = serversLimit
		case f.limited && f.limit >= 0:
			w.limit = max(f.limit, 1)
		}
	}
	return w.limit > 0 && spent >= w.limit-1
}

// copy has a copy published with the next batch.
func (w *walk) copy(ctx context.Context, c *copied) {
	w.batch = append(w.batch, c)
	w.copying += len(c.msg.Body)
	if len(w.batch) >= batchCopies {
		w.publish(ctx)
	}
}

// publish sends the copies that are ready, beside everything else. The end of ctx does not stop them: a letter may depend on its copy.
func (w *walk) publish(ctx context.Context) {
	if len(w.batch) == 0 {
		return
	}
	batch, tries := w.batch, 0
	w.batch = nil
	out := make([]outgoing, len(batch))
	for i, c := range batch {
		out[i] = outgoing{key: c.to, mandatory: true, msg: c.msg}
		out[i].msg.Headers = maps.Clone(c.msg.Headers) // a write that was given up may still be under way
		tries = max(tries, c.tries)
	}
	w.under++
	go func() { // which settle waits for
		time.Sleep(time.Duration(tries) * copyPause)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), copyTimeout)
		defer cancel()
		errs := w.copies.publish(ctx, out, copies)
		for i, c := range batch {
			c.err = nil
			if errs != nil {
				c.err = errs[i]
			}
		}
		w.results <- batch
	}()
}

// settle takes letters out whose copies are safe. The others stay.
func (w *walk) settle(ctx context.Context, batch []*copied) {
	w.under--
	for _, c := range batch {
		w.copying -= len(c.msg.Body)
		err, ends := c.err, true
		var config *settle.ConfigError
		switch {
		case err == nil:
			w.gone(c.letter, c.of.DeliveryTag)
			continue
		case errors.As(err, &config):
		case settle.IsPermanent(err), errors.Is(err, errNack), errors.Is(err, settle.ErrUnroutable):
			err, ends = plain(err), false
		case c.tries < copyTries && (w.err == nil || c.letter == nil && !w.ch.IsClosed()):
			c.tries++
			w.copying += len(c.msg.Body)
			w.batch = append(w.batch, c)
			continue
		default:
			err = copyError(err)
		}
		if c.letter == nil {
			w.kept++
			w.fail(fmt.Errorf("cannot replace a dead letter that is at its queue's delivery limit, so the server may drop it: %w", err))
			continue
		}
		if ends {
			w.fail(err)
		}
		w.query.Tell(c.letter, err)
		w.stays(ctx, c.of)
	}
}

// saturated reports whether copies have to be confirmed before another letter is taken.
func (w *walk) saturated() bool { return w.under >= maxBatches || w.copying >= windowBytes }

// finish waits until no copy is under way.
func (w *walk) finish(ctx context.Context) {
	for w.under > 0 || len(w.batch) > 0 {
		w.publish(ctx)
		w.settle(ctx, <-w.results)
	}
}
