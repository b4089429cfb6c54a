package postgres

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/internal/util/outage"
)

// This file separates outages from wrong settings and from the application's own errors.

// MayBeOutage reports whether an outage can have caused err. If pgx has tried several hosts, one that
// is unavailable suffices.
func (dialect) MayBeOutage(err error) bool {
	attempts := splitErrors(err)
	reached := make(map[string]bool)
	for _, attempt := range attempts {
		if host, dialed := attemptedHost(attempt); dialed {
			reached[host] = true
		}
	}
	return slices.ContainsFunc(attempts, func(attempt error) bool {
		if host, dialed := attemptedHost(attempt); host != "" && !dialed {
			return !reached[host] // a running server may listen on only one address, as with localhost
		}
		return isOutage(attempt)
	}) || outage.Mentions(err, "hostname resolving error")
}

// splitErrors returns the errors that err joins, or else err itself.
func splitErrors(err error) []error {
	var joined interface{ Unwrap() []error }
	if host, _ := attemptedHost(err); host != "" || !errors.As(err, &joined) {
		return []error{err}
	}
	var all []error
	for _, part := range joined.Unwrap() {
		all = append(all, splitErrors(part)...)
	}
	return all
}

// connectAttempt matches the error of pgx.ConnectConfig for one address, whose type is not exported.
// It captures the port, the host name and a failure to dial.
var connectAttempt = regexp.MustCompile(`^\S+(:\d+) \((\S+)\): (dial error)?.*$`)

// attemptedHost returns the host name and port if err is the error of one connection attempt. dialed
// reports whether the network connection was established.
func attemptedHost(err error) (host string, dialed bool) {
	if e, ok := err.(*pgconn.ConnectionError); ok { // errors.As would also match several attempts
		return fmt.Sprintf("%s:%d", e.Info.Host, e.Info.Port), e.Phase != "dial" && e.Phase != "resolve"
	}
	if m := connectAttempt.FindStringSubmatch(err.Error()); m != nil {
		return m[2] + m[1], m[3] == ""
	}
	return "", false
}

// isOutage is MayBeOutage for a single error. A host that fails validation has the wrong role, as
// during a failover.
func isOutage(err error) bool {
	if e := serverError(err); e != nil {
		return !rejectsSettings(e)
	}
	if e, ok := errors.AsType[*pgconn.ConnectionError](err); ok && (e.Phase == "target" || e.Phase == "validate") {
		return true
	}
	return outage.IsConnectionFailure(err) || pgconn.SafeToRetry(err) || errors.Is(err, pgx.ErrTxClosed) ||
		outage.Mentions(err, "ValidateConnect failed", pgconn.ErrConnClosed.Error(), "SQLSTATE 57P0")
}

// rejectsSettings reports whether e rejects a connection for its parameters, with a code that Answer
// takes for an outage.
func rejectsSettings(e *pgconn.PgError) bool {
	if e.Code == "08P01" { // PgBouncer uses this code for all of its own errors
		return outage.Mentions(e, "SSL required", "authentication failed", "no such database", "no such user", "unsupported startup parameter")
	}
	return isFatal(e) && strings.HasPrefix(e.Code, "22")
}
