package clientlib

import (
	"errors"
	"slices"
	"strings"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Client gap: the library returns broker responses and connection failures as plain strings. Delete
// this file when they have types.

// Texts in the library's errors.
const (
	serverErrorPrefix = "server error: "         // followed by the code and the message
	ackErrorPrefix    = "ack response error: "   // the same, for an ack
	connectionClosed  = "connection closed"      // the whole error if the connection broke before the response
	connectionError   = "connection error"       // no connection was made; only the log says why
	tooLarge          = "exceeds MaxMessageSize" // a message or batch, with its properties
	timedOut          = "timed out"

	// The whole error if the broker closed the consumer or producer before the response.
	closedDuringAck  = "consumer closed before ack response was received"
	closedDuringOpen = "broker closed resource during connection"
)

// ServerErrors returns the broker responses in an error tree. Only the leaves are read, because
// wrapping errors quote topic names, which can look like codes.
func ServerErrors(err error) (all []wire.ServerError) {
	switch e := err.(type) {
	case *wire.ServerError:
		return []wire.ServerError{*e}
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			all = append(all, ServerErrors(part)...)
		}
		return all
	case interface{ Unwrap() error }:
		if part := e.Unwrap(); part != nil {
			return ServerErrors(part)
		}
	}
	text := err.Error()
	_, response, prefixed := strings.Cut(text, serverErrorPrefix)
	if !prefixed {
		response, prefixed = strings.CutPrefix(text, ackErrorPrefix)
	}
	code, message, _ := strings.Cut(response, ": ")
	if !prefixed && !wire.IsCode(code) { // a failed lookup returns the bare code
		return nil
	}
	return []wire.ServerError{{Code: code, Message: message}}
}

// IsSchemaRejection reports whether the topic rejected a message's schema. The library drops the
// broker's code from that error.
func IsSchemaRejection(err error) bool {
	return errors.Is(err, client.ErrSchema) && !strings.Contains(err.Error(), connectionClosed) && !strings.Contains(err.Error(), timedOut)
}

// IsInvalidMessage reports whether the library itself rejected a message, usually for its size.
func IsInvalidMessage(err error) bool {
	for _, e := range []error{client.ErrMessageTooLarge, client.ErrMetaTooLarge, client.ErrInvalidMessage, client.ErrFailAddToBatch} {
		if errors.Is(err, e) {
			return true
		}
	}
	return strings.Contains(err.Error(), tooLarge)
}

// IsAckResponse reports whether the error of an ack is a response from the broker.
func IsAckResponse(err error) bool { return strings.HasPrefix(err.Error(), ackErrorPrefix) }

// IsConnectionClosed reports whether the connection broke, or the broker closed the consumer or producer,
// before the response arrived.
func IsConnectionClosed(err error) bool {
	return slices.Contains([]string{connectionClosed, closedDuringAck, closedDuringOpen}, err.Error())
}
