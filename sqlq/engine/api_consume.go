package engine

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// Database is what a driver package passes to [NewQueue]. Set its fields before first use.
type Database = database.Database

// Shared is the state shared by all users of one database in a process.
type Shared = database.Shared

// Room is the connection budget of a pool: its size and the connections reserved for deliveries. It
// is safe for concurrent use.
type Room = database.Room

// ErrForeign reports that a leased row could not be written because another session has locked it
// or a related row. A retry may succeed.
var ErrForeign = database.ErrForeign

// ErrWaited reports that a statement was cancelled because it took too long. It most likely waited
// for a lock on a referencing row, or on a row that a trigger writes. Other rows may still succeed.
var ErrWaited = database.ErrWaited

// ErrStaleStatistics is wrapped by the error of a [Dialect.Analyze] that could not refresh outdated
// statistics.
var ErrStaleStatistics = consume.ErrStaleStatistics

// Bell sends and receives notifications about new rows between processes.
type Bell = database.Bell

// HandlerTx is a transaction for a handler. T is the driver's transaction type.
type HandlerTx[T any] = consume.HandlerTx[T]

// Lend begins a transaction for a handler whose message comes from another source, on a database
// with concurrent writers. The steps in first run before the handler. The caller must call Commit
// or Rollback, which work even after ctx has ended. ended reports whether an error means that the
// handler ended the transaction itself.
func Lend[T any](ctx context.Context, on DB, ended func(error) bool, first ...Step) (HandlerTx[T], error) {
	return consume.Lend[T](ctx, on, ended, first...)
}

// LendOne is like [Lend] for a database with one writer. begin opens the transaction, which blocks
// the other writers of this process until it ends.
func LendOne[T any](ctx context.Context, db *Database, begin func(context.Context) (HandlerTx[T], error), first ...Step) (HandlerTx[T], error) {
	return consume.LendOne[T](ctx, db, begin, first...)
}

// WithSessionValues returns ctx with the context values of one of the database's subscriptions, if it
// has had any. A [Bell] uses it for statements that touch no table, on a pool that requires a tenant.
func WithSessionValues(ctx context.Context, s *Shared) context.Context {
	return consume.SessionValues(s).AddTo(ctx)
}
