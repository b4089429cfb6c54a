// Package migrate writes the [sqlq.Migrations] of settle's tables, and applies them while workers use
// those tables.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// Database is what a migration needs of a database.
type Database struct {
	Dialect schema.Dialect
	Pool    driver.DB
	Logger  *slog.Logger // may be nil
	// Transact runs work in a durable transaction.
	Transact driver.Run
	// Retry repeats an attempt after a transient failure, such as a deadlock or a connection limit.
	Retry func(ctx context.Context, attempt func() error) error
}

// Run implements the Migrate method of a database.
func Run(ctx context.Context, db Database, sets []sqlq.Migrations) error {
	targets, err := targetsOf(db.Dialect.Name(), sets)
	if err != nil {
		return err
	}
	logger := logs.For(ctx, db.Logger)
	ctx = hook.SQLOnce(ctx)
	catalog := &driver.Pipeline{Execer: db.Pool}
	var tables []*tableMigration
	var reads []func(context.Context) error
	for _, target := range targets {
		m := &tableMigration{db: db, catalog: catalog, target: target, logger: logger.With("table", target.Table.Name)}
		tables = append(tables, m)
		for _, read := range []func(context.Context) error{m.inspect, m.warnOfOtherSchema} {
			reads = append(reads, func(ctx context.Context) error { return m.explain(ctx, read(ctx)) })
		}
	}
	if err := catalog.Run(ctx, reads...); err != nil {
		return err
	}
	for _, m := range tables {
		if err := m.run(ctx); err != nil {
			return m.explain(ctx, err)
		}
	}
	return nil
}

// targetsOf validates the arguments of Migrate, and returns their tables.
func targetsOf(dialect string, sets []sqlq.Migrations) ([]*Target, error) {
	if len(sets) == 0 {
		return nil, fmt.Errorf("%s: Migrate: no tables; pass their migrations, as in db.Migrate(ctx, queue.Migrations())", dialect)
	}
	var all []*Target
	included := make(map[*Target]bool)
	for i, set := range sets {
		targets, err := schemastep.Targets(set)
		if err != nil {
			return nil, fmt.Errorf("%s: Migrate: set %d: %w", dialect, i+1, err)
		}
		for _, t := range targets {
			target := t.(*Target)
			if target.Dialect != dialect {
				return nil, fmt.Errorf("%s: Migrate: set %d is for %s; call Migrate on the table's own database", dialect, i+1, target.Dialect)
			}
			all = append(all, target)
			included[target.Includes] = true
		}
	}
	return slices.DeleteFunc(all, func(t *Target) bool { return included[t] }), nil
}

// migrationPause is how long workers run undisturbed after they have queued behind a change that did
// not get its table lock.
const migrationPause = 3 * time.Second

// maxReads bounds the tries of a catalog query.
const maxReads = 10

// retryPauses are the pauses while another session holds or changes a table.
var retryPauses = settle.Backoff{Base: 10 * time.Millisecond, Max: 500 * time.Millisecond, Min: time.Millisecond}

// errMigrationLocked reports that another session holds a table's migration lock.
var errMigrationLocked = errors.New("another process is migrating the table")

// tableMigration brings one table up to date.
type tableMigration struct {
	db       Database
	catalog  driver.Execer // db.Pool, for the reads that precede all changes
	target   *Target
	logger   *slog.Logger
	outdated bool // the table or one of its columns is missing
	warned   bool // a wait for a transaction was logged
}

// inspect validates the table and sets outdated.
func (m *tableMigration) inspect(ctx context.Context) error {
	check := func(ex driver.Execer) error {
		changes, err := m.target.TableChanges(ctx, m.db.Dialect, ex)
		m.outdated = len(changes) > 0
		return err
	}
	err := m.read(ctx, func() error { return check(m.catalog) })
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Err == nil {
		// The catalog can show half of a table that another process is creating.
		return m.withLock(ctx, false, check)
	}
	return err
}

func (m *tableMigration) run(ctx context.Context) error {
	if m.outdated {
		if err := m.apply(ctx, "creating the table or its missing columns", false, m.target.TableChanges); err != nil {
			return err
		}
	}
	var indexes []IndexBuild
	err := m.read(ctx, func() (err error) {
		indexes, err = m.target.MissingIndexes(ctx, m.db.Dialect, m.db.Pool)
		return err
	})
	if err != nil {
		return err
	}
	for _, i := range indexes {
		if err := m.apply(ctx, "building index "+i.Name, i.NoTransaction, i.Changes); err != nil {
			return err
		}
	}
	return nil
}

// pendingChanges returns the statements that remain to be run.
type pendingChanges func(context.Context, schema.Dialect, driver.Execer) ([]string, error)

// apply takes the migration lock, and runs the statements that are still pending then.
func (m *tableMigration) apply(ctx context.Context, change string, alone bool, pending pendingChanges) error {
	logged := false
	err := m.withLock(ctx, alone, func(ex driver.Execer) error {
		statements, err := pending(ctx, m.db.Dialect, ex)
		if err != nil || len(statements) == 0 {
			return err
		}
		if !logged {
			logged = true
			m.logger.Info("migrating a table", "change", change)
		}
		if d, ok := m.db.Dialect.(schema.VacuumExcluder); ok && !alone {
			if err := d.ExcludeVacuum(ctx, ex, &m.target.Table); err != nil {
				return err
			}
		}
		for _, text := range statements {
			if _, err := ex.Exec(ctx, text); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("%s: %w", change, err)
	}
	return nil
}

// withLock runs work while no other process migrates the table. It polls for the lock, because a
// statement that waited for it would deadlock with a concurrent index build on PostgreSQL.
func (m *tableMigration) withLock(ctx context.Context, alone bool, work func(driver.Execer) error) error {
	server, ok := m.db.Dialect.(ServerMigrator)
	if !ok {
		return m.retry(ctx, func() error { return m.db.Transact(ctx, work) })
	}
	return m.retry(ctx, func() error {
		locked, err := server.TryMigration(ctx, m.db.Pool, &m.target.Table, alone, func(ex driver.Execer) error {
			err := work(ex)
			if m.blocked(err) { // pause under the lock, or other replicas would block the workers in turn
				ctxtime.Sleep(ctx, migrationPause)
			}
			return err
		})
		if err == nil && !locked {
			return errMigrationLocked
		}
		return err
	})
}

// read runs catalog queries. While another process alters the table, they can exceed the session's
// statement timeout or return only part of the table.
func (m *tableMigration) read(ctx context.Context, queries func() error) error {
	for try := 1; ; try++ {
		err := m.retry(ctx, queries)
		config, ok := errors.AsType[*settle.ConfigError](err)
		partial := ok && config.Transient && config.Err == nil
		again := partial || dberr.Classify(m.db.Dialect, err).Waited
		if !again || try == maxReads || !ctxtime.Sleep(ctx, retryPauses.Delay(try)) {
			return err
		}
	}
}

// retry repeats attempt after a transient failure, and until ctx ends while others hold its locks.
func (m *tableMigration) retry(ctx context.Context, attempt func() error) error {
	defer m.logIfSlow()()
	for try := 1; ; try++ {
		err := m.db.Retry(ctx, attempt)
		if m.blocked(err) {
			err = fmt.Errorf("an open transaction or a maintenance command holds the table: %w", err)
		} else if !m.beingMigrated(err) {
			return err
		}
		if !ctxtime.Sleep(ctx, retryPauses.Delay(try)) {
			return err
		}
	}
}

// beingMigrated reports whether err means that another process is changing the table.
func (m *tableMigration) beingMigrated(err error) bool {
	catalog, ok := m.db.Dialect.(CatalogErrors)
	return errors.Is(err, errMigrationLocked) || ok && catalog.BeingAltered(err)
}

// blocked reports whether err is a lock timeout, and logs the first one.
func (m *tableMigration) blocked(err error) bool {
	if err == nil || !m.db.Dialect.LockTimedOut(err) {
		return false
	}
	if !m.warned {
		m.warned = true
		m.logger.Warn("migration is waiting for an open transaction or a maintenance command",
			"hint", "end the transaction, pause the queues whose handlers hold long transactions, or let a VACUUM or backup of the table finish")
	}
	return true
}

// explain adds the table's name and the dialect's advice to err, and the error of ctx if that has ended.
func (m *tableMigration) explain(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if stopped := ctx.Err(); stopped != nil && !errors.Is(err, stopped) {
		err = fmt.Errorf("%w: %w", err, stopped)
	}
	return m.db.Dialect.Explain(m.target.Source(), fmt.Errorf("migrating: %w", err))
}
