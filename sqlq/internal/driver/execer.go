package driver

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/internal/util/sqlexec"
)

// Execer runs SQL on a pool, on one connection or in a transaction.
type Execer = sqlexec.Execer

// Step is one statement of a batch.
type Step = sqlexec.Step

// StepError reports which step of a batch failed.
type StepError struct {
	Index int
	Err   error
}

func (e *StepError) Error() string { return e.Err.Error() }

func (e *StepError) Unwrap() error { return e.Err }

// Rows is the result of a query. [*sql.Rows] implements it.
type Rows = sqlexec.Rows

// Sequence runs steps one by one. It implements Batch for drivers without pipelining.
func Sequence(ctx context.Context, ex Execer, steps []Step) error {
	for i := range steps {
		if err := runStep(ctx, ex, &steps[i]); err != nil {
			return &StepError{Index: i, Err: err}
		}
	}
	return nil
}

func runStep(ctx context.Context, ex Execer, s *Step) error {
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
func Unsure(err error) error { return &UnsureError{err} }

type UnsureError struct{ error }

func (e *UnsureError) Unwrap() error { return e.error }

// IsUnsure reports whether err, or an error that it wraps, was marked by [Unsure].
func IsUnsure(err error) bool {
	return errors.As(err, new(*UnsureError))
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

// InTx runs work in a new transaction. It holds the gate if there is one.
func InTx(ctx context.Context, db DB, gate *Gate, work func(Execer) error) error {
	return withConn(ctx, db, gate, func(conn Conn) error { return OnConn(ctx, conn, work) })
}

// withConn runs work with a connection of db, and with the gate if there is one.
func withConn(ctx context.Context, db DB, gate *Gate, work func(Conn) error) (err error) {
	if err := LockGate(ctx, gate); err != nil {
		return fmt.Errorf("%w; if your own transaction is the writer, use In(tx) or another method that takes the transaction", err)
	}
	defer UnlockGate(gate)
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }() // also if work panics
	defer Connected(ctx, conn.Cancel)()
	return work(conn)
}

// OnConn runs work in a transaction on conn.
func OnConn(ctx context.Context, conn Conn, work func(Execer) error) error {
	tx, err := conn.Begin(ctx)
	if err != nil {
		return err
	}
	return commitAfter(ctx, tx, work)
}

// commitAfter runs work in tx and commits. It rolls back if work fails.
func commitAfter(ctx context.Context, tx Tx, work func(Execer) error) error {
	done := false
	defer func() {
		if !done { // work panicked: the connection must not stay in a transaction
			_ = tx.Rollback(context.WithoutCancel(ctx))
		}
	}()
	err := work(tx)
	done = true
	if err != nil {
		return errors.Join(err, tx.Rollback(context.WithoutCancel(ctx)))
	}
	if err := tx.Commit(ctx, nil, nil); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return nil
}

// QueryOne scans the first row of a query into dest. It returns false if there is no row.
func QueryOne(ctx context.Context, db Execer, sql string, args []any, dest ...any) (bool, error) {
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

// ScanOne reads one row. It returns nil if there is none.
func ScanOne(rows Rows, into ...any) error {
	if !rows.Next() {
		return nil
	}
	return rows.Scan(into...)
}

// Run runs work in a transaction. It may call work more than once.
type Run func(ctx context.Context, work func(Execer) error) error
