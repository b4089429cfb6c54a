package dberr

import (
	"errors"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Unavailable reports whether an outage caused the error, so that the statement may succeed later without
// any change.
func (c Class) Unavailable() bool {
	if c.err == nil || isPoolClosed(c.err) {
		return false
	}
	config, explained := errors.AsType[*settle.ConfigError](c.dialect.Explain("", c.err))
	switch {
	case explained && config.Err == nil:
		return config.MayPass
	case !c.mayBeOutage():
		return false
	case explained && config.MayPass:
		return true
	}
	return c.Kind == schema.Away
}

// mayBeOutage is like the dialect's MayBeOutage, and also recognizes the engine's transient errors.
func (c Class) mayBeOutage() bool {
	if c.Uncertain || outage.IsAny(c.err, ErrWaited, ErrForeign, settle.ErrUnconfirmed, schema.ErrSetPartial) {
		return true
	}
	d, ok := c.dialect.(schema.OutageErrors)
	return !ok || d.MayBeOutage(c.err)
}

// isPoolClosed matches texts, because database/sql does not export its error, and the engine must not
// import pgx's pool.
func isPoolClosed(err error) bool {
	text := err.Error()
	return strings.Contains(text, "database is closed") || strings.Contains(text, "closed pool")
}
