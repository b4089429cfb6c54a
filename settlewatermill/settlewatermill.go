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
	"strings"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/settlemq/settle"
)

// uuidHeader is where Watermill's default marshalers store Message.UUID.
const uuidHeader = "_watermill_message_uuid"

// toWatermill converts a delivery. It copies the body, because Watermill handlers may modify it.
func toWatermill(d *settle.Delivery) *message.Message {
	msg := message.NewMessage(cmp.Or(d.Headers.Get(uuidHeader), d.ID), bytes.Clone(d.Body))
	for name := range d.Headers {
		if !isBookkeeping(name) {
			msg.Metadata.Set(name, d.Headers.Get(name))
		}
	}
	return msg
}

// isBookkeeping reports whether a header belongs to settle or the broker. Handlers often copy their
// metadata to new messages, where these headers would have the wrong type and meaning.
func isBookkeeping(name string) bool {
	switch name {
	case uuidHeader, "x-ruststream-retry-count", "x-delivery-count", "x-acquired-count", "x-death", "x-delay", "CC":
		return true
	}
	return strings.HasPrefix(name, "x-settle-") || strings.HasPrefix(name, "x-first-death-") || strings.HasPrefix(name, "x-last-death-")
}

func toSettle(msg *message.Message, to string) (settle.Message, error) {
	headers := make(settle.Headers, len(msg.Metadata)+1)
	for name, value := range msg.Metadata {
		headers[name] = value
	}
	headers[uuidHeader] = msg.UUID
	delay, err := remainingDelay(msg.Metadata)
	return settle.Message{ID: msg.UUID, To: to, Body: msg.Payload, Headers: headers, Delay: delay}, err
}
