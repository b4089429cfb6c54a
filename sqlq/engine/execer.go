package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/internal/sqlexec"
)

// Execer runs SQL on a pool, on one connection or in a transaction. It is the engine's whole view
// of a driver, and has three methods:
//
//	// Exec runs a statement and returns the number of affected rows.
//	Exec(ctx context.Context, sql string, args ...any) (int64, error)
//	// Query runs a statement that returns rows. The caller closes them.
//	Query(ctx context.Context, sql string, args ...any) (Rows, error)
//	// Batch runs steps in order and stops at the first failure, with a *StepError.
//	Batch(ctx context.Context, steps []Step) error
type Execer = sqlexec.Execer

// Step is one statement of a batch. SQL and Args are the statement. The optional callbacks Rows
// and Touched receive its result and its number of affected rows. Walk and ByID mark statements
// that must use an index even on a small table: scans in claim order and lookups by id.
type Step = sqlexec.Step

// StepError reports that the step at Index failed with Err.
type StepError = sqlexec.StepError

// Rows is the result of a query, with the methods Next, Scan, Err and Close of *sql.Rows.
type Rows = sqlexec.Rows

// DB is a connection pool. Its Batch runs in a new transaction. After an error marked by [Unsure],
// that transaction may have committed.
type DB interface {
	Execer
	// Conn takes a connection out of the pool.
	Conn(ctx context.Context) (Conn, error)
}

// Conn is one connection. Only Cancel and Kill may be called concurrently with other methods.
type Conn interface {
	Execer
	// Begin starts a read-write transaction, at READ COMMITTED if the database has isolation
	// levels, and runs the given steps in it. It waits for another writer until ctx ends or the
	// database times out. After an error no transaction is open.
	Begin(ctx context.Context, first ...Step) (Tx, error)
	// Transact runs steps in a new transaction, commits, and then runs after, like [Tx.Commit].
	Transact(ctx context.Context, steps, after []Step) error
	// Name identifies the connection's transactions for [Server.Committed]. It is empty if unknown.
	Name() string
	// Ping checks that the connection is alive.
	Ping(ctx context.Context) error
	// Cancel asks the server to stop the running statement and keeps the connection open. The
	// statement fails unless it has finished or is committing. Cancel returns when it can no longer
	// affect a later statement, or when ctx ends.
	Cancel(ctx context.Context)
	// Kill closes the connection immediately, even while it is in use, which rolls back its
	// transaction. Close must still be called.
	Kill()
	// Close returns the connection to its pool, or discards it if its state is unknown.
	Close() error
}

// Tx is a transaction on a [Conn].
type Tx interface {
	Execer
	// Commit runs last, commits, and then runs after on the same connection. It always ends the
	// transaction. A [*StepError] means that it was rolled back, an [*AfterError] that it was
	// committed, and an error marked by [Unsure] that the result is unknown.
	Commit(ctx context.Context, last, after []Step) error
	// CommitOr runs last and commits. If a step fails, it runs back, which rolls back to a
	// savepoint, and reports whether the transaction is still open.
	CommitOr(ctx context.Context, last []Step, back string) (open bool, err error)
	// Rollback rolls the transaction back.
	Rollback(ctx context.Context) error
	// Spoiled reports whether the transaction can only be rolled back, because a statement failed
	// or a handler rolled it back.
	Spoiled() bool
	// Native returns the driver's transaction type, for handlers.
	Native() any
}

// AfterError reports that a transaction committed but a later statement on its connection failed.
type AfterError struct{ Err error }

func (e *AfterError) Error() string { return "after the commit: " + e.Err.Error() }

func (e *AfterError) Unwrap() error { return e.Err }

// Unsure marks err as leaving it unknown whether a transaction committed.
func Unsure(err error) error { return &unsureError{err} }

type unsureError struct{ error }

func (e *unsureError) Unwrap() error { return e.error }

// IsUnsure reports whether err, or an error that it wraps, was marked by [Unsure].
func IsUnsure(err error) bool { return unknown(err) }

// unknown reports whether work that ended with err may have been committed.
func unknown(err error) bool {
	var u *unsureError
	return errors.As(err, &u)
}

// Sequence runs steps one by one. It implements Batch for drivers without pipelining.
func Sequence(ctx context.Context, ex Execer, steps []Step) error {
	return sqlexec.Sequence(ctx, ex, steps)
}

// CommitOr implements [Tx.CommitOr] using the other methods of tx.
func CommitOr(ctx context.Context, tx Tx, last []Step, back string) (open bool, err error) {
	if err := tx.Batch(ctx, last); err != nil {
		if _, gone := tx.Exec(ctx, back); gone == nil {
			return true, err
		}
		return false, errors.Join(err, tx.Rollback(ctx))
	}
	return false, tx.Commit(ctx, nil, nil)
}

// inTx runs work in a transaction of its own, with the gate held if there is one.
func inTx(ctx context.Context, db DB, gate *Gate, work func(Execer) error) (err error) {
	if err := gate.lock(ctx); err != nil {
		return fmt.Errorf("%w; if your own transaction is the writer, use PublishTx or another method that takes the transaction", err)
	}
	defer gate.unlock()
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }() // also if work panics
	defer Connected(ctx, conn.Cancel)()
	return onConn(ctx, conn, work)
}

// onConn runs work in a transaction on conn.
func onConn(ctx context.Context, conn Conn, work func(Execer) error) error {
	tx, err := conn.Begin(ctx)
	if err != nil {
		return err
	}
	done := false
	defer func() {
		if !done { // work panicked: the connection must not stay in a transaction
			_ = tx.Rollback(context.WithoutCancel(ctx))
		}
	}()
	err = work(tx)
	done = true
	if err != nil {
		return errors.Join(err, tx.Rollback(context.WithoutCancel(ctx)))
	}
	if err := tx.Commit(ctx, nil, nil); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return nil
}

// queryOne scans the first row of a query into dest. It returns false when there is none.
func queryOne(ctx context.Context, db Execer, sql string, args []any, dest ...any) (bool, error) {
	rows, err := db.Query(ctx, sql, args...)
	if err != nil {
		return false, err
	}
	found := rows.Next()
	if found {
		err = rows.Scan(dest...)
	}
	return found && err == nil, errors.Join(err, rows.Err(), rows.Close())
}

// Gate serializes the writers of a process, in arrival order, for a database that allows one writer
// at a time. A nil Gate never blocks.
type Gate struct{ slot chan struct{} }

// NewGate returns an open gate.
func NewGate() *Gate { return &Gate{slot: make(chan struct{}, 1)} }

func (g *Gate) lock(ctx context.Context) error {
	if g == nil {
		return nil
	}
	select {
	case g.slot <- struct{}{}:
		return nil
	default:
	}
	select {
	case g.slot <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for another writer in this process: %w", context.Cause(ctx))
	}
}

func (g *Gate) unlock() {
	if g != nil {
		<-g.slot
	}
}

// scanOne reads one row; nil if there is none.
func scanOne(rows Rows, into ...any) error {
	if !rows.Next() {
		return nil
	}
	return rows.Scan(into...)
}
