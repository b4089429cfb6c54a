package rabbit

import (
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file handles a dead letter that no copy can replace, because its headers exceed frame_max. That
// happens when the server adds x-death to headers that were just within the limit.

// sendGrowth bounds the bytes that a sender adds to a copy's headers.
const sendGrowth = 64

// checkSize returns an error if the replacement of a dead letter cannot be published.
func (w *walk) checkSize(replacement amqp.Publishing) error {
	return checkFrames(&outgoing{key: w.queue, msg: replacement, growth: sendGrowth}, w.ch.conn.frameMax)
}

// isOversize reports whether d stays in its place when the other messages are moved.
func (w *walk) isOversize(d *amqp.Delivery) bool {
	return w.checkSize(w.replacement(d, w.mark)) != nil
}

// move replaces d with a copy. If it is too large, move holds it, which needs Filter.AllowLoss.
func (w *walk) move(d *amqp.Delivery) {
	msg := w.replacement(d, w.mark)
	err := w.checkSize(msg)
	if err == nil {
		w.moves = append(w.moves, &deadCopy{original: d, to: w.queue, msg: msg})
		return
	}
	w.held = append(w.held, d.DeliveryTag)
	if !w.query.AllowLoss {
		w.fail(w.refusal(fmt.Errorf("message %q cannot be copied (%w)", identity(d), err), "remove that message with the management UI"))
	}
}
