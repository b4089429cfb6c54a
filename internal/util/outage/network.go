package outage

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
)

// connectionErrors are the standard library's errors for a call that lost its connection or stopped
// waiting for the server.
var connectionErrors = []error{
	io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, net.ErrClosed, context.DeadlineExceeded, context.Canceled,
	driver.ErrBadConn, sql.ErrConnDone, sql.ErrTxDone,
}

// connectionTexts identify the errors that have lost their type in a tunnel, or in a wrapper that
// formats them with %v.
var connectionTexts = []string{
	"connection refused", "connection reset", "broken pipe", "bad connection", "unexpected eof", "i/o timeout",
	"no route to host", "network is unreachable", "dial tcp", "dial unix", "dial error", "tls: internal error",
}

// IsConnectionFailure reports whether err shows that a server was unreachable, closed the connection
// or did not answer in time. It is false for a rejected TLS handshake and for unknown errors.
func IsConnectionFailure(err error) bool {
	// crypto/tls reports its alerts as these two operations.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op != "remote error" && op.Op != "local error" {
		return true
	}
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return true
	}
	return errors.As(err, new(*net.DNSError)) || IsAny(err, connectionErrors...) || Mentions(err, connectionTexts...)
}

// IsAny reports whether err matches one of the targets.
func IsAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// Mentions reports whether the text of err contains one of the fragments, ignoring case.
func Mentions(err error, fragments ...string) bool {
	text := strings.ToLower(err.Error())
	return slices.ContainsFunc(fragments, func(fragment string) bool { return strings.Contains(text, strings.ToLower(fragment)) })
}
