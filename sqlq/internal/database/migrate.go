package database

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/settlemq/settle/internal/util/logs"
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
	for i, set := range slices.Backward(sets) { // only the latest reason is kept
		if reason := db.invalidTable.Load(); set == nil && reason != nil {
			return fmt.Errorf("%s: Migrate: set %d: the table has invalid settings: %w", db.Dialect.Name(), i+1, *reason)
		}
	}
	return migrate.Run(ctx, migrate.Database{
		Dialect: db.Dialect, Pool: db.DB, Logger: db.Logger,
		Transact: func(ctx context.Context, work func(driver.Execer) error) error {
			return db.Transact(ctx, db.ddlPool(), work)
		},
		Retry: db.retryPatiently,
	}, sets)
}

// NoMigrations returns nil, which is the result of a Migrations method for a table with invalid settings.
// It keeps the reason for Migrate, and logs it for the callers of [sqlq.Combine]. db may be nil.
func NoMigrations(db *Database, reason error) sqlq.Migrations {
	var logger *slog.Logger
	if db != nil {
		db.invalidTable.Store(&reason)
		logger = db.Logger
	}
	logs.For(context.Background(), logger).Error("table has no migrations: its settings are invalid", "error", reason)
	return nil
}
