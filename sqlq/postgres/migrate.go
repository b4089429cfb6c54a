package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Migrate creates the tables of the sets, and adds the columns and indexes that existing ones lack:
//
//	err := db.Migrate(ctx, queue.Migrations(), scheduler.Migrations())
//
// It reads the actual schema and stores no version. If nothing is missing, it only reads. Several
// processes can call it concurrently, and a call that was interrupted can be repeated. It waits for
// long transactions until ctx ends. If a different table has one of the names, it changes nothing and
// returns a *settle.ConfigError.
//
// Indexes are built concurrently. Behind a pooler, a build takes one connection in addition to the
// pool's, and is subject to the role's statement_timeout.
func (d *DB) Migrate(ctx context.Context, sets ...sqlq.Migrations) error {
	return d.db.Migrate(ctx, sets...)
}

// IndexState reports whether the table has an index of that name, and whether it is valid.
func (d dialect) IndexState(ctx context.Context, ex driver.Execer, t *schema.Table, i *schema.Index) (exists, valid bool, err error) {
	n, err := queryCount(ctx, ex, `SELECT count(*) + count(*) FILTER (WHERE i.indisvalid)
		FROM pg_index AS i JOIN pg_class AS x ON x.oid = i.indexrelid WHERE i.indrelid = to_regclass($1::text) AND x.relname = $2::text::name`,
		schema.QuotedName(d, t.Schema, t.Name), indexName(t.Name, i.Suffix))
	return n > 0, n > 1, err
}

// IsMarked reports whether a migration has added the column.
func (dialect) IsMarked(ctx context.Context, ex driver.Execer, t *schema.Table, r schema.Role) (bool, error) {
	n, err := queryCount(ctx, ex, "SELECT count(*) WHERE "+columnExists(t, r, "="))
	return n > 0, err
}

// LockTimedOut reports whether a statement exceeded lock_timeout.
func (d dialect) LockTimedOut(err error) bool { return d.Taken(err) }

// shortLockTimeout bounds how long other statements queue behind a change that waits for its table.
const shortLockTimeout = "SET LOCAL lock_timeout = '500ms'"

// ExcludeVacuum takes the table lock that autovacuum needs. Autovacuum yields only to a session that
// has waited for deadlock_timeout, which is longer than shortLockTimeout. This lock can wait that long,
// because queries and writes do not queue behind it.
func (d dialect) ExcludeVacuum(ctx context.Context, ex driver.Execer, t *schema.Table) error {
	table := schema.QuotedName(d, t.Schema, t.Name)
	n, err := queryCount(ctx, ex, `SELECT count(set_config('lock_timeout', least(`+milliseconds("'deadlock_timeout'")+` + 2000, 2147483647)::text, true))
		WHERE to_regclass($1::text) IS NOT NULL`, table)
	if err != nil || n == 0 {
		return err
	}
	if _, err := ex.Exec(ctx, "LOCK TABLE "+table+" IN SHARE UPDATE EXCLUSIVE MODE"); err != nil {
		return err
	}
	_, err = ex.Exec(ctx, shortLockTimeout)
	return err
}

// FirstSchema returns the first entry of search_path. It differs from current_schema() if that schema
// is missing or the user may not use it. That is usual for "$user", so the result is then the latter.
func (dialect) FirstSchema(ctx context.Context, ex driver.Execer) (schema string, err error) {
	rows, err := ex.Query(ctx, `SELECT coalesce(CASE WHEN entry IN ('$user', 'pg_catalog', 'pg_temp') THEN (
			SELECT name::text FROM unnest(current_schemas(false)) AS name WHERE name !~ '^pg_' LIMIT 1) END, entry)
		FROM btrim(split_part(current_setting('search_path'), ',', 1), ' "') AS entry`)
	if err != nil {
		return "", err
	}
	if rows.Next() {
		err = rows.Scan(&schema)
	}
	return schema, errors.Join(err, rows.Err(), rows.Close())
}

// TryMigration runs work under an advisory lock for the table, unless another session has that lock.
func (dialect) TryMigration(ctx context.Context, db driver.DB, t *schema.Table, alone bool, work func(driver.Execer) error) (bool, error) {
	p, ok := db.(*pool)
	if !ok {
		return false, fmt.Errorf("the pool is not from Open or Wrap: %w", errors.ErrUnsupported)
	}
	pooled, err := p.acquire(ctx)
	if err != nil {
		return false, err
	}
	defer pooled.release(false) // also after Hijack
	c := pooled.Conn
	if !alone {
		return inMigrationTx(ctx, c.Conn(), t, func() error { return work(&conn{native: c.Conn()}) })
	}
	direct, err := isDirect(ctx, c.Conn())
	if err != nil {
		return false, err
	}
	if direct {
		return inMigrationSession(ctx, c, t, work)
	}
	return besideMigrationTx(ctx, c, t, func() error {
		pooled.use.End(false) // c has left the pool
		return work(p)
	})
}

// besideMigrationTx is for a pooler, which keeps no session. An idle transaction on c holds the
// migration lock while work uses another connection. c leaves the pool, which may have a size of one.
func besideMigrationTx(ctx context.Context, c *pgxpool.Conn, t *schema.Table, work func() error) (bool, error) {
	var holder *pgx.Conn
	locked, err := inMigrationTx(ctx, c.Conn(), t, func() error {
		holder = c.Hijack()
		return work()
	})
	if holder != nil {
		closeConn(holder)
	}
	if hasCode(err, codeQueryCanceled) && ctx.Err() == nil {
		err = fmt.Errorf("%w; statement_timeout cannot be lifted through a pooler, so migrate on a direct connection", err)
	}
	return locked, err
}

// inMigrationTx runs work while a transaction on c holds the migration lock.
func inMigrationTx(ctx context.Context, c *pgx.Conn, t *schema.Table, work func() error) (locked bool, err error) {
	defer func() { err = errors.Join(err, rollbackAfter(c, err)) }()
	if _, err := c.Exec(ctx, begin+"; SET LOCAL statement_timeout = 0"); err != nil {
		return false, err
	}
	if locked, err := tryMigrationLock(ctx, c, "pg_try_advisory_xact_lock", t); err != nil || !locked {
		return false, err
	}
	// After the savepoint, a failed statement releases its table locks but not the migration lock.
	if _, err := c.Exec(ctx, liftTimeouts(true)+"; "+shortLockTimeout+"; SAVEPOINT settle_migrate"); err != nil {
		return true, err
	}
	if err := work(); err != nil {
		return true, err
	}
	_, err = c.Exec(ctx, "COMMIT")
	return true, err
}

// inMigrationSession runs work on c while its session holds the migration lock. It then closes c, which
// discards the lock and the settings. A concurrent build needs no lock timeout: it blocks no writer.
func inMigrationSession(ctx context.Context, c *pgxpool.Conn, t *schema.Table, work func(driver.Execer) error) (bool, error) {
	locked, err := tryMigrationLock(ctx, c.Conn(), "pg_try_advisory_lock", t)
	if err == nil && !locked {
		return false, nil
	}
	native := c.Hijack()
	defer closeConn(native)
	if err != nil {
		return false, err
	}
	if _, err := native.Exec(ctx, "SET statement_timeout = 0; "+liftTimeouts(false)); err != nil {
		return true, err
	}
	return true, work(&conn{native: native})
}

// tryMigrationLock calls an advisory lock function with the table's key, which all releases must share.
// The simple protocol leaves no snapshot open that an index build would wait for.
func tryMigrationLock(ctx context.Context, c *pgx.Conn, function string, t *schema.Table) (locked bool, err error) {
	const key = `hashtextextended(format('settle migrate %s.%s', coalesce(nullif($1::text, ''),
		(SELECT n.nspname FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = to_regclass(quote_ident($2::text))),
		current_schema()), $2::text), 0)`
	err = c.QueryRow(ctx, "SELECT "+function+"("+key+")", pgx.QueryExecModeSimpleProtocol, t.Schema, t.Name).Scan(&locked)
	return locked, err
}

// liftTimeouts returns a statement that turns off the timeouts of locks and transactions, as far as the
// server has them.
func liftTimeouts(local bool) string {
	return fmt.Sprintf("SELECT set_config(name, '0', %t) FROM "+
		"unnest(ARRAY['lock_timeout', 'transaction_timeout', 'idle_in_transaction_session_timeout']) AS name "+
		"WHERE current_setting(name, true) IS NOT NULL", local)
}
