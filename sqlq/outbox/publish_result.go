package outbox

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/settlemq/settle"
)

// publishResult classifies the publisher's result for one message.
type publishResult uint8

const (
	// The broker confirmed the message.
	resultAccepted publishResult = iota
	// User code panicked, and the broker may have the message. Each try counts as a send, so the
	// record is not resent indefinitely.
	resultPanicked
	// The message can never be sent, for example because it cannot be encoded.
	resultInvalid
	// The broker rejected the message. The cause may be the message, its destination or a missing
	// permission. The results of other messages show which.
	resultRejected
	// The message may have arrived. Its confirm was lost because another message was rejected.
	resultUnconfirmed
	// The broker cannot accept the message now, for example because the queue is full.
	resultBusy
	// The publish timed out, or a temporary limit was reached.
	resultTimeout
	// The broker is unreachable or blocks all publishes.
	resultUnavailable
)

// classify classifies the publish error of one message.
func classify(err error) publishResult {
	var config *settle.ConfigError
	var network *net.OpError
	var p *settle.PanicError
	switch {
	case err == nil:
		return resultAccepted
	case errors.As(err, &p):
		return resultPanicked
	case errors.Is(err, settle.ErrUnroutable), settle.IsRefused(err):
		return resultRejected
	case errors.As(err, &config):
		if config.MayPass {
			return resultTimeout
		}
		return resultRejected
	case settle.IsPermanent(err):
		return resultInvalid
	case errors.Is(err, settle.ErrBlocked), errors.As(err, &network):
		return resultUnavailable
	case errors.Is(err, context.DeadlineExceeded):
		return resultTimeout
	case errors.Is(err, settle.ErrUnconfirmed):
		return resultUnconfirmed
	}
	for _, e := range []error{settle.ErrSessionLost, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, context.Canceled} {
		if errors.Is(err, e) {
			return resultUnavailable
		}
	}
	return resultBusy
}

// isConfigError reports whether err is caused by a setting or a permission rather than by a message.
func isConfigError(err error) bool {
	var config *settle.ConfigError
	return errors.As(err, &config)
}
