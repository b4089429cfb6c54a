package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
)

// sharedQueries is a connection whose results are shared by the queues of a table that start together.
type sharedQueries struct{ connExecer }

func (k *checker) queries() sharedQueries { return sharedQueries{connExecer{k.c}} }

func (c sharedQueries) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, sql, args, func() (replay.Rows, error) { return c.connExecer.Query(ctx, sql, args...) })
}

// sharedRow is like c.QueryRow with a shared result.
func sharedRow(ctx context.Context, c *pgx.Conn, sql string, args ...any) pgx.Row {
	rows, err := sharedQueries{connExecer{c}}.Query(ctx, sql, args...)
	return firstRow{rows, err}
}

type firstRow struct {
	rows driver.Rows
	err  error
}

func (r firstRow) Scan(dest ...any) error {
	if r.err != nil {
		return r.err
	}
	err := pgx.ErrNoRows
	if r.rows.Next() {
		err = r.rows.Scan(dest...)
	}
	if failed := r.rows.Close(); failed != nil {
		return failed
	}
	return err
}
