package consume

import (
	"errors"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Unavailable reports whether a statement that failed with err may succeed later without any change:
// after a lost connection, a failover, a timeout or a connection limit. It is false for wrong settings,
// such as a TLS mismatch, and for the application's own errors, such as that of a pool's hook.
func (db *Database) Unavailable(err error) bool {
	if err == nil || isPoolClosed(err) {
		return false
	}
	config, explained := errors.AsType[*settle.ConfigError](db.Dialect.Explain("", err))
	switch {
	case explained && config.Err == nil:
		return config.MayPass
	case !db.mayBeOutage(err):
		return false
	case explained && config.MayPass:
		return true
	}
	answer, _ := Classify(db, err)
	return answer == schema.Away
}

// mayBeOutage is like the dialect's MayBeOutage, and also recognizes the engine's transient errors.
func (db *Database) mayBeOutage(err error) bool {
	if driver.IsUnsure(err) || outage.IsAny(err, ErrWaited, ErrForeign, settle.ErrUnconfirmed, schema.ErrSetPartial) {
		return true
	}
	d, ok := db.Dialect.(schema.OutageErrors)
	return !ok || d.MayBeOutage(err)
}

// isPoolClosed matches the texts of database/sql and pgxpool, which do not export these errors.
func isPoolClosed(err error) bool {
	text := err.Error()
	return strings.Contains(text, "database is closed") || strings.Contains(text, "closed pool")
}
