package outbox

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/settlemq/settle"
)

// This file decides what a publisher's answer to one message means.

// answer is what a publisher has to say of one message.
type answer uint8

const (
	// taken: the broker has it.
	taken answer = iota
	// panicked: the user's own code did, and the broker may have it. Each try counts, so that no record is sent for ever.
	panicked
	// impossible: nobody can send it as it is, such as one that cannot be encoded.
	impossible
	// refused: the broker does not take it. It may be the message, or its destination, or a right
	// that is missing for all: what becomes of the others tells.
	refused
	// unsure: it may or may not have arrived, for the sake of another that was refused.
	unsure
	// notNow: the broker does not take this one now, as a full queue does.
	notNow
	// late: nothing came back in time, or a limit is reached.
	late
	// gone: the broker cannot be reached, or takes nothing.
	gone
)

// answerOf returns what the error of one message means.
func answerOf(err error) answer {
	var config *settle.ConfigError
	var network *net.OpError
	var p *settle.PanicError
	switch {
	case err == nil:
		return taken
	case errors.As(err, &p):
		return panicked
	case errors.Is(err, settle.ErrUnroutable), settle.IsRefused(err):
		return refused
	case errors.As(err, &config):
		if config.MayPass {
			return late
		}
		return refused
	case settle.IsPermanent(err):
		return impossible
	case errors.Is(err, settle.ErrBlocked), errors.As(err, &network):
		return gone
	case errors.Is(err, context.DeadlineExceeded):
		return late
	case errors.Is(err, settle.ErrUnconfirmed):
		return unsure
	}
	for _, e := range []error{settle.ErrSessionLost, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, context.Canceled} {
		if errors.Is(err, e) {
			return gone
		}
	}
	return notNow
}

// setUp reports whether an error of the publisher or the database is one of its settings or rights, and not of a message.
func setUp(err error) bool {
	var config *settle.ConfigError
	return errors.As(err, &config)
}
