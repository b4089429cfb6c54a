package outbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// classify classifies the publish error of one message.
func classify(err error) dispatch.Kind {
	var config *settle.ConfigError
	switch {
	case err == nil:
		return dispatch.Accepted
	case errors.As(err, new(*settle.PanicError)):
		return dispatch.Panicked
	case errors.Is(err, settle.ErrUnroutable), settle.IsRefused(err):
		if backend.IsMissing(err) {
			return dispatch.Missing
		}
		return dispatch.Rejected
	case errors.As(err, &config):
		if config.Transient {
			return dispatch.Timeout
		}
		return dispatch.Misconfigured
	case backend.IsMissing(err):
		return dispatch.UnknownQueue
	case settle.IsPermanent(err):
		return dispatch.Invalid
	case errors.Is(err, settle.ErrBlocked), errors.As(err, new(*net.OpError)):
		return dispatch.Unavailable
	case errors.Is(err, context.DeadlineExceeded):
		return dispatch.Timeout
	case errors.Is(err, settle.ErrUnconfirmed):
		return dispatch.Unconfirmed
	}
	for _, e := range []error{settle.ErrSessionLost, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, context.Canceled} {
		if errors.Is(err, e) {
			return dispatch.Unavailable
		}
	}
	return dispatch.Busy
}

// resultOf classifies the publish error of a record.
func resultOf(r *record, err error) dispatch.Result {
	kind := classify(err)
	switch {
	case errors.Is(err, settle.ErrDuplicate) && (r.message.ID == r.idText || r.d.Attempt > 1):
		return dispatch.Result{Kind: dispatch.Accepted} // a queue table stored it on an earlier try
	case kind == dispatch.Rejected && errors.Is(err, settle.ErrUnroutable) && r.message.Key == "":
		// An exchange may route a message nowhere because a binding is missing, or because the event has
		// no subscriber. Such a record is retried only if no key would wait for it.
		kind = dispatch.Missing
	case kind == dispatch.Missing && isConfigError(err):
		kind = dispatch.Misconfigured
	case kind == dispatch.Unavailable && !errors.Is(err, settle.ErrBlocked) && outage.IsConnectionFailure(err):
		kind = dispatch.Unreachable
		err = fmt.Errorf("the broker is unreachable: %w", err) // the record stores it, for other processes
	}
	return dispatch.Result{Kind: kind, Err: err}
}

// isConfigError reports whether err is caused by a setting or a permission rather than by a message.
func isConfigError(err error) bool {
	return errors.As(err, new(*settle.ConfigError))
}
