// Package settlewatermill runs Watermill handlers and middleware on a [settle.Runtime], and lets
// code that expects a Watermill publisher use a [settle.Publisher].
//
// [Handler] replaces the router's AddNoPublisherHandler, and [PublishingHandler] its AddHandler:
//
//	rt.Handle(orders, settlewatermill.Handler(ship, middleware.CorrelationID), options)
//
// The UUID and the metadata travel in the same headers as with Watermill's default marshalers for
// RabbitMQ and Kafka. See docs/from-watermill.md before both libraries consume one queue.
package settlewatermill

import (
	"bytes"
	"cmp"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
)

// uuidHeader is where Watermill's default marshalers store Message.UUID.
const uuidHeader = "_watermill_message_uuid"

// toWatermill converts a delivery. It copies the body, because Watermill handlers may modify it.
func toWatermill(d *settle.Delivery) *message.Message {
	msg := message.NewMessage(cmp.Or(d.Headers.Get(uuidHeader), d.ID), bytes.Clone(d.Body))
	for name := range d.Headers {
		// Handlers often copy their metadata to new messages, where these would have the wrong type and meaning.
		if name != uuidHeader && !headers.IsBookkeeping(name) {
			msg.Metadata.Set(name, d.Headers.Get(name))
		}
	}
	return msg
}

func toSettle(msg *message.Message, to string) (settle.Message, error) {
	h := make(settle.Headers, len(msg.Metadata)+1)
	for name, value := range msg.Metadata {
		h[name] = value
	}
	h[uuidHeader] = msg.UUID
	delay, err := remainingDelay(msg.Metadata)
	return settle.Message{ID: msg.UUID, To: to, Body: msg.Payload, Headers: h, Delay: delay}, err
}
