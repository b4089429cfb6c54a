package postgres

import (
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// plainConfig returns pgx's default configuration for another pool on the fake clock of db.
func plainConfig(t *testing.T, db *DB) *pgxpool.Config {
	t.Helper()
	attached := db.pool.Config()
	config := parseConfig(t, attached.ConnString())
	config.ConnConfig.DialFunc = attached.ConnConfig.DialFunc
	config.ConnConfig.LookupFunc = attached.ConnConfig.LookupFunc
	config.ConnConfig.TLSConfig = nil
	config.ConnConfig.Fallbacks = nil
	config.ConnConfig.RuntimeParams["search_path"] = attached.ConnConfig.RuntimeParams["search_path"]
	return config
}

// meteredOnFakeClock is metered for a DB on the fake clock, so that no timer adds a statement to a
// measurement. Its sessions keep the server's real time, because reading the fake time reads pages.
func meteredOnFakeClock(t *testing.T, db *DB) (*DB, *atomic.Int64) {
	t.Helper()
	config := plainConfig(t, db)
	config.ConnConfig.RuntimeParams["search_path"] = sqltest.One[string](t, &db.db, "SELECT current_schema()")
	return meteredConfig(t, config)
}
