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

// DB is a pool of connections. Its Batch is a transaction of its own; an error
// that [Unsure] marked may come from a commit that took effect.
type DB interface {
	Execer
	// Conn takes a connection out of the pool.
	Conn(ctx context.Context) (Conn, error)
}

// Conn is one connection, used by one goroutine at a time but for Cancel and Kill.
type Conn interface {
	Execer
	// Begin begins a transaction that may write, at READ COMMITTED if there are
	// levels, and runs steps in it. It waits for another writer until ctx ends
	// or the database's own patience does. After an error nothing is open.
	Begin(ctx context.Context, first ...Step) (Tx, error)
	// Transact runs steps in a transaction of their own, commits, and then runs
	// those that come after, as [Tx] does in Commit.
	Transact(ctx context.Context, steps, after []Step) error
	// Name is what Committed of a [Server] needs to know of the transactions on the connection; empty if that is not known.
	Name() string
	// Ping has the server show that the connection lives.
	Ping(ctx context.Context) error
	// Cancel asks the server to end the statement that runs on the connection, while somebody uses that. It fails then, unless it is done or is
	// being committed, and the connection stays. Cancel returns once it can end no later statement, or when ctx ends.
	Cancel(ctx context.Context)
	// Kill ends the connection at once, also while somebody uses it. What it had
	// open is rolled back. Close still has to be called.
	Kill()
	// Close gives the connection back to its pool, or ends it if its state
	// is not known.
	Close() error
}

// Tx is a transaction on a [Conn].
type Tx interface {
	Execer
	// Commit runs the last steps, commits, and then runs those that come after on
	// the connection. The transaction is over afterwards, whatever the error: a
	// [*StepError] of the last steps rolls it back; an [*AfterError] says that it
	// is committed; if it is not known whether it is, the error is marked by [Unsure].
	Commit(ctx context.Context, last, after []Step) error
	// CommitOr is Commit without what comes after. If one of the steps fails, the transaction goes back to its
	// savepoint by the statement back, and is open, which it reports; not if it is over.
	CommitOr(ctx context.Context, last []Step, back string) (open bool, err error)
	Rollback(ctx context.Context) error
	// Spoiled reports whether a statement has failed, or a handler has rolled back, and nothing but a rollback goes any more.
	Spoiled() bool
	// Native is the transaction as the driver's users know it.
	Native() any
}

// AfterError says that a transaction is committed, and that what came after it
// on its connection failed.
type AfterError struct{ Err error }

func (e *AfterError) Error() string { return "after the commit: " + e.Err.Error() }

func (e *AfterError) Unwrap() error { return e.Err }

// Unsure marks an error after which work may be committed or not.
func Unsure(err error) error { return &unsureError{err} }

type unsureError struct{ error }

func (e *unsureError) Unwrap() error { return e.error }

// IsUnsure reports whether err is, or wraps, an error that [Unsure] marked.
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

// CommitOr implements [Tx.CommitOr] by the other methods of a transaction.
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
		return fmt.Errorf("%w; if that is the caller's own transaction, write in it, as PublishTx does", err)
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

// Gate lets one writer of this process at a time at a database that has room
// for one: they queue here, in order, and do not collide there. A nil Gate is always open.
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
