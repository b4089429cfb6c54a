package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
)

// This file publishes the copies that a walk makes: to redrive a dead letter, or to move a message to
// the end of its queue. The original is acked after its copy is confirmed.

const (
	copyTries = 4                      // retries of a copy that fails without being rejected
	copyPause = 250 * time.Millisecond // before the first retry; it grows linearly
)

// deadCopy is the copy of a dead letter, from its creation until it is confirmed or has failed.
type deadCopy struct {
	letter   *deadletter.Letter // nil for a move, which the caller did not request
	original *amqp.Delivery
	to       string
	msg      amqp.Publishing
	err      error // of the last try
}

// addRedrive redrives d at the next flush. l and back are the results of read.
func (w *walk) addRedrive(d *amqp.Delivery, l *deadletter.Letter, back amqp.Publishing) {
	if l.To == "" {
		w.keep(d)
		w.query.Tell(l, errors.New("rabbit: the dead letter has no source queue; name a destination (Options.To)"))
		return
	}
	if w.query.Body != nil {
		back.Body = w.query.Body
	}
	w.redrives = append(w.redrives, &deadCopy{letter: l, original: d, to: l.To, msg: back})
}

// flush publishes the pending copies, and acks the removed messages unless a consumer is active.
func (w *walk) flush(ctx context.Context) {
	w.flushRedrives(ctx)
	w.flushMoves(ctx)
	if w.deliveries == nil {
		w.commit(ctx)
	}
}

// flushRedrives publishes the redriven dead letters, and keeps those whose copy fails.
func (w *walk) flushRedrives(ctx context.Context) {
	redrives := w.redrives
	w.redrives = nil
	if w.ch.IsClosed() { // the originals can no longer be acked
		for _, c := range redrives {
			c.err = w.ch.lost()
		}
	} else {
		w.publish(ctx, redrives)
	}
	for _, c := range redrives {
		if c.err == nil {
			w.remove(c.original, c.letter, true)
			continue
		}
		err := c.err
		switch {
		case errors.Is(err, settle.ErrUnconfirmed):
			err = backend.UnconfirmedRedrive(copyError(err))
			w.fail(err)
		case isRejected(err):
			err = unclassified(err)
		default:
			err = copyError(err)
			w.fail(err)
		}
		w.query.Tell(c.letter, err)
		w.keep(c.original)
	}
}

// flushMoves publishes the copies of moved messages. Those that a full queue rejects remain pending.
func (w *walk) flushMoves(ctx context.Context) {
	if w.ch.IsClosed() {
		// The server has requeued the originals, and may have dropped the counted ones.
		w.abort(w.ch.lost())
		w.moves = slices.DeleteFunc(w.moves, func(c *deadCopy) bool { return !isCounted(*c.original) })
	}
	slices.SortFunc(w.moves, func(a, b *deadCopy) int { return cmp.Compare(a.original.DeliveryTag, b.original.DeliveryTag) })
	for newChannel := false; len(w.moves) > 0; {
		part := w.moves[:min(len(w.moves), maxWindow)]
		w.publishMoves(ctx, part)
		var rejected []*deadCopy
		for _, c := range part {
			switch {
			case c.err == nil:
				w.remove(c.original, nil, true)
			case errors.Is(c.err, errNack):
				rejected = append(rejected, c)
			default:
				w.giveUp(c)
			}
		}
		w.moves = slices.Concat(rejected, w.moves[len(part):])
		if len(rejected) < len(part) {
			w.stalled = time.Time{}
		} else if newChannel {
			if w.stalled.IsZero() || w.left > 0 {
				w.stalled = time.Now()
			}
			return
		}
		// A full quorum queue rejects a channel until it is down to 80 % of its length, but accepts a
		// new channel as soon as it has room.
		newChannel = len(rejected) > 0
		if newChannel {
			w.closeSender()
			w.copies = newSender(w.broker, defaultWindow)
		}
	}
}

// publishMoves publishes the copies of moved messages, and ends the walk if they displace others. From
// 4.3 on headers count toward max-length-bytes, which a policy can set unseen, and a copy has more
// headers than its original. Each further copy would drop more of a full drop-head queue.
func (w *walk) publishMoves(ctx context.Context, moves []*deadCopy) {
	if !w.ch.server.atLeast(4, 3) || w.query.AllowLoss || w.hasConsumers || w.deliveries != nil {
		w.publish(ctx, moves)
		return
	}
	before, errBefore := w.state(ctx, w.do)
	w.publish(ctx, moves)
	after, errAfter := w.state(ctx, w.do)
	if err := cmp.Or(errBefore, errAfter); err != nil {
		w.abort(err)
		return
	}
	missing := before.Messages - after.Messages
	for _, c := range moves {
		if c.err == nil {
			missing++
		}
	}
	if missing > 0 {
		w.abort(fmt.Errorf("%d messages left the queue while others were replaced with larger copies; "+
			"if a policy sets max-length-bytes, the server dropped them: raise that limit before you try again", missing))
	}
}

// giveUp holds a message that cannot be moved, and ends the walk.
func (w *walk) giveUp(c *deadCopy) {
	w.held = append(w.held, c.original.DeliveryTag)
	w.abort(fmt.Errorf("cannot replace message %q with a copy, so it is requeued, and the server drops it if it is past the queue's delivery limit: %w",
		identity(c.original), unclassified(c.err)))
}

// publish sends copies and sets their results. It retries those that fail without being rejected. The
// end of ctx does not stop it, because a message may depend on its copy.
func (w *walk) publish(ctx context.Context, copies []*deadCopy) {
	for try := 0; len(copies) > 0 && try <= copyTries; try++ {
		time.Sleep(time.Duration(try) * copyPause)
		out := make([]outgoing, len(copies))
		for i, c := range copies {
			out[i] = outgoing{key: c.to, mandatory: true, msg: c.msg}
			out[i].msg.Headers = maps.Clone(c.msg.Headers) // an abandoned write may still read the old map
		}
		sending, cancel := context.WithTimeout(context.WithoutCancel(ctx), copyTimeout)
		w.copies.publish(sending, out, fromSource)
		cancel()
		var again []*deadCopy
		for i, c := range copies {
			c.err = out[i].err
			_, misconfigured := errors.AsType[*settle.ConfigError](c.err)
			// A redrive is sent again only if that cannot make the message run twice.
			wanted := c.letter == nil || ctx.Err() == nil && !w.ch.IsClosed() && !errors.Is(c.err, settle.ErrUnconfirmed)
			if c.err != nil && !isRejected(c.err) && !misconfigured && wanted {
				again = append(again, c)
			}
		}
		copies = again
	}
}

// isRejected reports whether err concerns only one copy, so that others may succeed.
func isRejected(err error) bool {
	if _, misconfigured := errors.AsType[*settle.ConfigError](err); misconfigured {
		return false
	}
	return settle.IsPermanent(err) || errors.Is(err, errNack) || errors.Is(err, settle.ErrUnroutable)
}

// closeSender closes the channel on which copies are published.
func (w *walk) closeSender() {
	if p, ok := w.copies.channels.current(); ok {
		p.discard()
	}
}
