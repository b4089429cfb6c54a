package consume

import (
	"context"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migrate"
)

// Migrate creates the tables of the sets, and adds the columns and indexes that existing ones lack. A
// set is the result of a Migrations method or of [sqlq.Combine]. Migrate reads the actual schema and
// stores no version. If nothing is missing it only reads, and needs no privilege to alter tables.
//
// Several processes can call it concurrently, and a call that was interrupted can be repeated. While a
// long transaction holds a table, Migrate retries until ctx ends, and lets workers run in between. If a
// different table has one of the names, it changes nothing and returns a [*settle.ConfigError].
func (db *Database) Migrate(ctx context.Context, sets ...sqlq.Migrations) error {
	return migrate.Run(ctx, migrate.Database{
		Dialect: db.Dialect, Pool: db.DB, Logger: db.Logger,
		Transact: func(ctx context.Context, work func(driver.Execer) error) error {
			return db.Transact(ctx, db.Durable, work)
		},
		Retry: func(ctx context.Context, attempt func() error) error {
			return db.awaitConnection(ctx, func() error { return RetryTx(ctx, db, attempt) })
		},
	}, sets)
}
