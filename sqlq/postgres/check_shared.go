package postgres

import (
	"cmp"
	"context"
	"reflect"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
)

// sharedQueries is a connection whose results are shared by the queues of a table that start together.
type sharedQueries struct{ driver.Execer }

func (c sharedQueries) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, sql, args, func() (replay.Rows, error) { return c.Execer.Query(ctx, sql, args...) })
}

// queryRow is like the QueryRow method of pgx.
func queryRow(ctx context.Context, ex driver.Execer, sql string, args ...any) pgx.Row {
	rows, err := ex.Query(ctx, sql, args...)
	return firstRow{rows, err}
}

// queryAll returns the rows of a query. T is the type of its only column, or a struct with a field for each.
func queryAll[T any](ctx context.Context, ex driver.Execer, sql string, args ...any) (all []T, err error) {
	rows, err := ex.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	for err == nil && rows.Next() {
		var row T
		dest := []any{&row}
		if v := reflect.ValueOf(&row).Elem(); v.Kind() == reflect.Struct {
			dest = nil
			for i := range v.NumField() {
				dest = append(dest, v.Field(i).Addr().Interface())
			}
		}
		err = rows.Scan(dest...)
		all = append(all, row)
	}
	if err = cmp.Or(rows.Close(), err); err != nil {
		return nil, err
	}
	return all, nil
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
