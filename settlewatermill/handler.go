package settlewatermill

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

var errNacked = errors.New("settlewatermill: the handler called Nack")

// Handler returns a settle handler that calls handle through the middleware. The first middleware
// is the outermost, as in a Watermill router.
//
// The message has the settle handler's context. Its UUID is the one that Watermill published, or
// else Delivery.ID. Its metadata holds the headers as strings, except those that settle and
// RabbitMQ use for routing and retries; [Delivery] has them all.
//
// A nil error acknowledges the message. Any other error is the cause of a retry with
// Options.Backoff, or of a dead letter if [settle.Permanent] marks it. A call of the message's Ack
// or Nack overrides the result, but takes effect only when handle returns.
func Handler(handle message.NoPublishHandlerFunc, middleware ...message.HandlerMiddleware) settle.Handler {
	if handle == nil {
		return nil
	}
	withoutOutput := func(msg *message.Message) ([]*message.Message, error) { return nil, handle(msg) }
	return PublishingHandler("", nil, withoutOutput, middleware...)
}

// PublishingHandler is like [Handler], and publishes the messages that handle returns to topic
// before the ack. A failed publish counts as the handler's error, so a retry can publish a message
// twice. The publisher can be a [Publisher] or any of Watermill's, and the caller closes it.
//
// A publish that fails for a missing topic or permission is retried if the subscription has an attempt
// limit. Any other permanent error, including [settle.ErrUnroutable], dead-letters the input.
func PublishingHandler(topic string, publisher message.Publisher, handle message.HandlerFunc, middleware ...message.HandlerMiddleware) settle.Handler {
	if handle == nil {
		return nil
	}
	for _, wrap := range slices.Backward(middleware) {
		handle = wrap(handle)
	}
	return settle.FromError(func(ctx context.Context, d *settle.Delivery) error {
		msg := toWatermill(d)
		msg.SetContext(context.WithValue(ctx, deliveryKey{}, d))
		defer msg.Nack() // after a panic, wakes the goroutines that wait for Acked or Nacked
		output, err := handle(msg)
		if err == nil {
			err = publishOutput(d, publisher, topic, output)
		}
		return finish(msg, d, err)
	}, settle.Backoff{})
}

func publishOutput(d *settle.Delivery, publisher message.Publisher, topic string, output []*message.Message) error {
	if len(output) == 0 {
		return nil
	}
	if publisher == nil {
		return fmt.Errorf("settlewatermill: %w; use PublishingHandler with a publisher", message.ErrOutputInNoPublisherHandler)
	}
	err := publisher.Publish(topic, output...)
	if err == nil {
		return nil
	}
	if d.Attempt > 0 && d.AttemptLimit() > 0 {
		err = temporaryIfMissing(err, len(output))
	}
	return fmt.Errorf("settlewatermill: publishing the handler's messages to %q: %w", topic, err)
}

// temporaryIfMissing returns the error of a publish of n messages. Those that failed for a missing topic or
// permission are no longer marked as permanent.
func temporaryIfMissing(err error, n int) error {
	if !backend.IsMissing(err) || errors.Is(err, settle.ErrUnroutable) {
		return err
	}
	result := &settle.PublishError{Total: n}
	for i, err := range settle.PublishErrors(err, n) {
		if refused, ok := errors.AsType[*settle.RefusedError](err); ok && backend.IsMissing(err) {
			err = refused
		}
		if err != nil {
			result.Failed = append(result.Failed, settle.FailedMessage{Index: i, Err: err})
		}
	}
	return result
}

// finish acks or nacks msg and returns the attempt's error. An earlier Ack or Nack wins.
func finish(msg *message.Message, d *settle.Delivery, err error) error {
	if err == nil {
		if msg.Ack() {
			return nil
		}
		return errNacked
	}
	if msg.Nack() {
		return err
	}
	d.Logger().Warn("settlewatermill: handler failed after Ack", "error", err,
		"hint", "to retry such messages, remove the call of Ack or the InstantAck middleware")
	return nil
}

type deliveryKey struct{}

// Delivery returns the delivery that msg was made from, with its attempt number, key and queue. It
// returns nil if the message's context does not come from a handler of this package.
func Delivery(msg *message.Message) *settle.Delivery {
	d, _ := msg.Context().Value(deliveryKey{}).(*settle.Delivery)
	return d
}
