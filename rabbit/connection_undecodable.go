package rabbit

import (
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
)

// explainClose adds the cause and the fix to the error with which amqp091-go closes a connection
// when it cannot decode a message. The library does not say which queue the message came from.
// Other errors are returned unchanged.
func explainClose(err *amqp.Error) error {
	var cause string
	switch {
	case err.Server:
		return err
	case err.Reason == amqp.ErrSyntax.Error():
		cause = "headers nested more than 32 deep, a list or table of more than 8192 items, or an unsupported field type"
	case err.Reason == amqp.ErrFrameTooLarge.Error():
		cause = "headers larger than frame_max"
	default:
		return err
	}
	return fmt.Errorf("cannot decode a message (%s), and each delivery of it closes the connection for all queues of this Broker; "+
		"remove or move the message with the management UI or a shovel, and fix its publisher: %w", cause, err)
}
