package dberr

import (
	"errors"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Unavailable reports whether an outage caused the error, so that the statement may succeed later without
// any change.
func (c Class) Unavailable() bool { return c.mayPass(c.mayBeOutage) }

// Retryable is like Unavailable, but also accepts an unknown error, as from a hook that fetches
// credentials. It is for callers whose failure would repeat a job's work or end the process.
func (c Class) Retryable() bool {
	return c.mayPass(func() bool {
		return c.mayBeOutage() || !settle.IsPermanent(c.err) && !isTLSMismatch(c.err)
	})
}

// mayPass reports whether the error is of a temporary kind. plausible can still rule that out.
func (c Class) mayPass(plausible func() bool) bool {
	if c.err == nil || isPoolClosed(c.err) {
		return false
	}
	config, explained := errors.AsType[*settle.ConfigError](c.dialect.Explain("", c.err))
	switch {
	case explained && config.Err == nil:
		return config.Transient
	case !plausible():
		return false
	case explained && config.Transient:
		return true
	}
	return c.Kind == schema.Away
}

// mayBeOutage is like the dialect's MayBeOutage, and also recognizes the engine's transient errors.
func (c Class) mayBeOutage() bool {
	if c.Uncertain || outage.IsAny(c.err, ErrWaited, ErrForeign, settle.ErrUnconfirmed, schema.ErrSetPartial) {
		return true
	}
	return c.dialect.MayBeOutage(c.err)
}

// isTLSMismatch matches the texts of crypto/tls, crypto/x509, the drivers and PgBouncer.
func isTLSMismatch(err error) bool {
	return outage.Mentions(err, "tls: ", "x509: ", "refused TLS", "does not support TLS", "SSL required")
}

// isPoolClosed matches texts, because database/sql does not export its error, and the engine must not
// import pgx's pool.
func isPoolClosed(err error) bool {
	text := err.Error()
	return strings.Contains(text, "database is closed") || strings.Contains(text, "closed pool")
}
