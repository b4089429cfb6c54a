// Package sqlexec declares the interface that runs SQL. It has no dependencies, so that a broker can name
// the interface in its PublishIn without importing the SQL engine.
package sqlexec

import "context"

// Execer runs SQL on a pool, on one connection or in a transaction.
type Execer interface {
	// Exec runs a statement and returns the number of affected rows.
	Exec(ctx context.Context, sql string, args ...any) (int64, error)
	// Query runs a statement that returns rows. The caller closes them.
	Query(ctx context.Context, sql string, args ...any) (Rows, error)
	// Batch runs steps in order, in as few round trips as the driver allows. It stops at the first
	// failure and returns a *StepError.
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
	// InsertID, if set, receives the id that the server reports with the result of an INSERT, or 0.
	// Only a driver whose protocol has such an id calls it.
	InsertID func(uint64)
	// Walk marks a statement that scans rows in claim order. It must use an index even if the
	// planner considers the table small.
	Walk bool
	// ByID is like Walk for a statement that looks up rows by id.
	ByID bool
}

// Rows is the result of a query. [*sql.Rows] implements it.
type Rows interface {
	Next() bool
	Scan(dest ...any) error
	Err() error
	Close() error
}
