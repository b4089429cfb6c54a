package consume

import (
	"errors"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Unavailable reports whether a statement that failed with err may succeed later without any change:
// after a lost connection, a failover, a timeout or a connection limit. Pass only the errors of
// statements, because an error that the driver does not know counts as a lost connection.
func (db *Database) Unavailable(err error) bool {
	if err == nil || isPoolClosed(err) {
		return false
	}
	if config, ok := errors.AsType[*settle.ConfigError](db.Dialect.Explain("", err)); ok && (config.MayPass || config.Err == nil) {
		return config.MayPass
	}
	answer, _ := Classify(db, err)
	return answer == schema.Away
}

// isPoolClosed matches the texts of database/sql and pgxpool, which do not export these errors.
func isPoolClosed(err error) bool {
	text := err.Error()
	return strings.Contains(text, "database is closed") || strings.Contains(text, "closed pool")
}
