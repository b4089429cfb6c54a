package mysql

import (
	"context"
	"errors"
	"fmt"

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
// Indexes are built online. Processes take turns through GET_LOCK, so they must use the same server.
func (d *DB) Migrate(ctx context.Context, sets ...sqlq.Migrations) error {
	return d.db.Migrate(ctx, sets...)
}

// IndexState reports whether the table has an index of that name. A failed build leaves none.
func (dialect) IndexState(ctx context.Context, ex driver.Execer, t *schema.Table, i *schema.Index) (exists, valid bool, err error) {
	exists, err = evaluate(ctx, ex, indexExists(t, i))
	return exists, exists, err
}

// IsMarked reports whether a migration has added the column.
func (dialect) IsMarked(ctx context.Context, ex driver.Execer, t *schema.Table, r schema.Role) (bool, error) {
	return evaluate(ctx, ex, columnIsMarked(t, r))
}

// LockTimedOut reports whether a statement exceeded lock_wait_timeout.
func (d dialect) LockTimedOut(err error) bool { return d.Taken(err) }

// BeingAltered reports whether a catalog query failed because of a concurrent ALTER TABLE.
func (dialect) BeingAltered(err error) bool { return errorNumber(err) == erConcurrentDDL }

// migrationSettings has the shortest lock timeout that MySQL allows. Only MariaDB's statement timeout
// applies to DDL, and only MariaDB runs the comment.
const migrationSettings = "SET SESSION autocommit = 1, lock_wait_timeout = 1 /*M! , max_statement_time = 0 */"

// TryMigration runs work under a named lock for the table, unless another session has that lock. It
// then closes the connection, which discards the lock and the settings.
func (dialect) TryMigration(ctx context.Context, db driver.DB, t *schema.Table, _ bool, work func(driver.Execer) error) (locked bool, err error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return false, err
	}
	defer func() {
		if locked || err != nil {
			c.Kill()
		}
		err = errors.Join(err, c.Close())
	}()
	locked, err = evaluate(ctx, c, "GET_LOCK("+migrationLock(t)+", 0) <=> 1")
	if err != nil || !locked {
		return false, err
	}
	if _, err := c.Exec(ctx, migrationSettings); err != nil {
		return true, err
	}
	return true, work(c)
}

// migrationLock returns an expression for the name of the table's lock, which all releases must share.
// The name has checksums, because it is limited to 64 characters.
func migrationLock(t *schema.Table) string {
	database := "DATABASE()"
	if t.Schema != "" {
		database = literal(t.Schema)
	}
	return fmt.Sprintf("CONCAT_WS(' ', 'settle migrate', CRC32(%s), CRC32(%s))", database, literal(t.Name))
}

// evaluate returns the value of an SQL condition.
func evaluate(ctx context.Context, ex driver.Execer, condition string) (bool, error) {
	rows, err := ex.Query(ctx, "SELECT "+condition+" LIMIT 1")
	if err != nil {
		return false, err
	}
	var value int64
	if rows.Next() {
		err = rows.Scan(&value)
	}
	return value == 1, errors.Join(err, rows.Err(), rows.Close())
}
