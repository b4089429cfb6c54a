package postgres

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file handles deferred constraints and triggers, which the server checks at commit.

// Immediate implements schema.Server.
func (dialect) Immediate() string { return "SET CONSTRAINTS ALL IMMEDIATE" }

// Defers implements schema.Server.
func (dialect) Defers(ctx context.Context, db driver.Execer) (bool, error) {
	n, err := queryCount(ctx, db, "SELECT count(*) FROM (SELECT 1 FROM pg_constraint WHERE condeferrable LIMIT 1) AS c")
	return n > 0, err
}

// OfTable implements schema.Dialect.
func (dialect) OfTable(ctx context.Context, db driver.Execer, l *schema.Layout, err error) (bool, error) {
	e := serverError(err)
	if e == nil {
		return false, nil
	}
	in, _ := failedFunction(e)
	n, err := queryCount(ctx, db, `SELECT count(*) FROM (
			SELECT 1 FROM pg_constraint WHERE conname = $2::text AND to_regclass($1::text) IN (conrelid, confrelid)
			UNION ALL SELECT 1 FROM pg_trigger WHERE tgrelid = to_regclass($1::text) AND tgfoid = to_regproc($3::text)) AS t`, l.Ref(), e.ConstraintName, in)
	return n > 0, err
}

// queryCount runs a query that returns one integer.
func queryCount(ctx context.Context, db driver.Execer, query string, args ...any) (n int, err error) {
	rows, err := db.Query(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	if rows.Next() {
		err = rows.Scan(&n)
	}
	return n, errors.Join(err, rows.Err(), rows.Close())
}

// Spoiled implements driver.Tx.
func (t *tx) Spoiled() bool {
	t.c.reclaim()
	return t.c.native.PgConn().TxStatus() == 'E' || t.c.lent != nil && t.c.lent.rolledBack.Load()
}
