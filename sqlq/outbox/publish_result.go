package outbox

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/missing"
	"github.com/settlemq/settle/internal/outage"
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
	// The broker rejected the message, and may reject all. The results of other messages show which.
	resultRejected
	// The broker lacks the destination, or a permission or setting is wrong. An operator can fix that.
	resultMissing
	// The publisher does not serve the message's queue. That of another relay may.
	resultUnknownQueue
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
		if missing.Is(err) {
			return resultMissing
		}
		return resultRejected
	case errors.As(err, &config):
		if config.MayPass {
			return resultTimeout
		}
		return resultMissing
	case missing.Is(err):
		return resultUnknownQueue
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

// resultOf classifies the publish error of a record. An exchange may route a message nowhere because a binding
// is missing, or because the event has no subscriber. Such a record is retried only if no key would wait for it.
func resultOf(r *record, err error) publishResult {
	result := classify(err)
	if result == resultRejected && errors.Is(err, settle.ErrUnroutable) && r.message.Key == "" {
		return resultMissing
	}
	return result
}

// isUnreachable reports whether err concerns the connection to the broker, and thus every destination.
func isUnreachable(err error) bool {
	return classify(err) == resultUnavailable && !errors.Is(err, settle.ErrBlocked) && outage.IsConnectionFailure(err)
}

// isConfigError reports whether err is caused by a setting or a permission rather than by a message.
func isConfigError(err error) bool {
	var config *settle.ConfigError
	return errors.As(err, &config)
}
