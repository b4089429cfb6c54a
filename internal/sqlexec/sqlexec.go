// Package sqlexec defines the driver-independent interface for running SQL. Both sqlq and
// sqlq/engine export it under aliases, and sqlq cannot import engine.
package sqlexec

import (
	"context"
	"database/sql"
	"errors"
)

// Execer runs SQL on a pool, on one connection or in a transaction.
type Execer interface {
	// Exec runs a statement and returns the number of affected rows.
	Exec(ctx context.Context, sql string, args ...any) (int64, error)
	// Query runs a statement that returns rows. The caller closes them.
	Query(ctx context.Context, sql string, args ...any) (Rows, error)
	// Batch runs steps in order, in as few round trips as the driver allows. It stops at the first
	// failure and returns a [*StepError].
	Batch(ctx context.Context, steps []Step) error
}

// Step is one statement of a batch.
type Step struct {
	SQL  string
	Args []any
	// Rows reads the result and need not close it. Nil discards the result.
	Rows func(Rows) error
	// Touched, if set, receives the number of affected rows.
	Touched func(int64)
	// Walk marks a statement that scans rows in claim order. It must use an index even if the
	// planner considers the table small.
	Walk bool
	// ByID is like Walk for a statement that looks up rows by id.
	ByID bool
}

// StepError reports which step of a batch failed.
type StepError struct {
	Index int
	Err   error
}

func (e *StepError) Error() string { return e.Err.Error() }

func (e *StepError) Unwrap() error { return e.Err }

// Rows is the result of a query. [*sql.Rows] implements it.
type Rows interface {
	Next() bool
	Scan(dest ...any) error
	Err() error
	Close() error
}

// Sequence runs steps one by one. It implements Batch for drivers without pipelining.
func Sequence(ctx context.Context, ex Execer, steps []Step) error {
	for i := range steps {
		if err := steps[i].run(ctx, ex); err != nil {
			return &StepError{Index: i, Err: err}
		}
	}
	return nil
}

func (s *Step) run(ctx context.Context, ex Execer) error {
	if s.Rows == nil {
		n, err := ex.Exec(ctx, s.SQL, s.Args...)
		if err == nil && s.Touched != nil {
			s.Touched(n)
		}
		return err
	}
	rows, err := ex.Query(ctx, s.SQL, s.Args...)
	if err != nil {
		return err
	}
	err = s.Rows(rows)
	return errors.Join(err, rows.Err(), rows.Close())
}

// Tx adapts a database/sql transaction. It returns nil if tx is nil.
func Tx(tx *sql.Tx) Execer {
	if tx == nil {
		return nil
	}
	return sqlTx{tx}
}

type sqlTx struct{ tx *sql.Tx }

func (t sqlTx) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	result, err := t.tx.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

func (t sqlTx) Query(ctx context.Context, query string, args ...any) (Rows, error) {
	rows, err := t.tx.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return rows, nil
}

func (t sqlTx) Batch(ctx context.Context, steps []Step) error { return Sequence(ctx, t, steps) }
