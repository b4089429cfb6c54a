package database

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Transact runs work in a new transaction on the pool on, which is DB or Durable, and commits it.
// work must not retain its argument.
func (db *Database) Transact(ctx context.Context, on driver.DB, work func(driver.Execer) error) error {
	shared, err := db.Shared(ctx)
	if err != nil {
		return err
	}
	return driver.InTx(ctx, on, shared.Gate, work)
}

// TransactLimited is [Database.Transact] for a transaction of settle's own, which the server ends if the
// process is lost. The methods have no such limit, because applications and migrations use them.
func TransactLimited(ctx context.Context, db *Database, on driver.DB, work func(driver.Execer) error) error {
	shared, err := db.Shared(ctx)
	if err != nil {
		return err
	}
	return driver.InLimitedTx(ctx, on, shared.Gate, Line(db).IdleTimeout(ctx), work)
}

// Batch runs steps in a new transaction, in as few round trips as possible. It calls steps again
// for each retry.
func (db *Database) Batch(ctx context.Context, on driver.DB, steps func() []driver.Step) error {
	if db.OneWriter {
		return db.Transact(ctx, on, func(ex driver.Execer) error { return ex.Batch(StatementContext(ctx, db), steps()) })
	}
	return RetryTx(ctx, db, func() error { return on.Batch(ctx, steps()) })
}

// Commit runs work in a new transaction whose commit waits for the disk. It retries after a
// transient failure, such as a deadlock or the concurrent creation of the same table, and waits
// for a connection at the server's connection limit.
func (db *Database) Commit(ctx context.Context, work func(driver.Execer) error) error {
	return db.retryPatiently(ctx, func() error { return db.Transact(ctx, db.Durable, work) })
}

// CommitLimited is like [Database.Commit], but uses [TransactLimited].
func CommitLimited(ctx context.Context, db *Database, work func(driver.Execer) error) error {
	return db.retryPatiently(ctx, func() error { return TransactLimited(ctx, db, db.Durable, work) })
}

// CommitTwoBatches is like [CommitLimited] for a transaction whose last steps depend on the results of its first ones.
// It needs two round trips; see [driver.InTwoBatches]. It calls both functions again for each retry.
func CommitTwoBatches(ctx context.Context, db *Database, first, last func() []driver.Step) error {
	if !db.OneWriter {
		return db.retryPatiently(ctx, func() error { return driver.InTwoBatches(ctx, db.Durable, Line(db).IdleTimeout(ctx), first, last) })
	}
	return CommitLimited(ctx, db, func(tx driver.Execer) error {
		if err := tx.Batch(StatementContext(ctx, db), first()); err != nil {
			return err
		}
		return tx.Batch(StatementContext(ctx, db), last())
	})
}

// retryPatiently is like [RetryTx], but also waits for a connection at the server's connection limit.
func (db *Database) retryPatiently(ctx context.Context, attempt func() error) error {
	return db.awaitConnection(ctx, func() error { return RetryTx(ctx, db, attempt) })
}

const (
	maxTxTries = 10
	// maxTxTriesBisecting applies to a part of a batch that was already retried as a whole. By then
	// a bad row is the likelier cause.
	maxTxTriesBisecting = 2
	txRetryPause        = 5 * time.Millisecond // the maximum pause, which grows by this much per try
)

type bisectingKey struct{}

// Bisecting returns the context for such a part.
func Bisecting(ctx context.Context) context.Context {
	return context.WithValue(ctx, bisectingKey{}, true)
}

// RetryTx runs the transaction work, and repeats it if the database aborts it for a transient
// reason.
func RetryTx(ctx context.Context, db *Database, work func() error) error {
	most := maxTxTries
	if ctx.Value(bisectingKey{}) != nil {
		most = maxTxTriesBisecting
	}
	for n := 1; ; n++ {
		err := work()
		db.observe(err)
		if err == nil || n == most || !Classify(db, err).Repeatable {
			return err
		}
		if !ctxtime.Sleep(ctx, time.Duration(rand.Int64N(int64(n)*int64(txRetryPause)))) {
			return err
		}
	}
}

// lockWaits are the pauses of a publisher that waits for another transaction.
var lockWaits = settle.Backoff{Base: 10 * time.Millisecond, Max: 500 * time.Millisecond, Min: time.Millisecond}

// Insert runs steps that insert messages in a durable transaction of their own. While another
// transaction holds one of their locks, Insert retries until ctx ends. It holds no connection and
// no lock between tries. keyed reports that the steps include a Probe of [schema.KeyGuards]; otherwise a
// lock timeout that the user has configured is returned as an error.
func (db *Database) Insert(ctx context.Context, keyed bool, steps func() []driver.Step) error {
	return InsertOn(ctx, db, db.Durable, keyed, steps)
}

// InsertOn is like [Database.Insert], but runs on a variant of the pool Durable.
func InsertOn(ctx context.Context, db *Database, on driver.DB, keyed bool, steps func() []driver.Step) error {
	return db.awaitLocks(ctx, keyed, func() error { return db.Batch(ctx, on, steps) })
}

// awaitLocks runs a transaction that inserts messages, and repeats it as [Database.Insert] describes.
func (db *Database) awaitLocks(ctx context.Context, keyed bool, attempt func() error) error {
	server, ok := db.Dialect.(schema.Server)
	retries := ok && (keyed || server.EndsWaits())
	for try := 1; ; try++ {
		err := db.awaitConnection(ctx, attempt)
		if class := Classify(db, err); !retries || class.Uncertain || !class.Locked {
			return unconfirmed(err)
		}
		if !ctxtime.Sleep(ctx, lockWaits.Delay(try)) { // err is not wrapped: its code must not be taken for a rejection
			return fmt.Errorf("waiting for an open transaction that holds the unique key or a lock on the table (%v): %w", err, context.Cause(ctx))
		}
	}
}

// Within runs steps that insert rows in the caller's transaction, in as few round trips as
// possible. With a savepoint, an error undoes all steps and leaves the transaction usable. If an
// error has aborted the transaction, the error says so and [Database.Refuses] returns false for it.
func (db *Database) Within(ctx context.Context, tx driver.Execer, steps []driver.Step, f schema.Fragility, savepoint bool) (err error) {
	defer func() { db.observe(err) }()
	ctx = StatementContext(ctx, db)
	if savepoint || f == schema.Fragile {
		return db.withSavepoint(ctx, tx, steps)
	}
	err = tx.Batch(ctx, steps)
	var at *driver.StepError
	// The step before one that reports its id writes nothing; see [schema.IDReplier].
	if err == nil || f == schema.Sturdy && errors.As(err, &at) && (at.Index == 0 || at.Index == 1 && steps[1].InsertID != nil) {
		return err
	}
	return TxAborted(err)
}

// withSavepoint runs steps inside a savepoint.
func (db *Database) withSavepoint(ctx context.Context, tx driver.Execer, steps []driver.Step) error {
	set, _, let := db.Dialect.Savepoint(withinSavepoint)
	all := append(append(make([]driver.Step, 0, len(steps)+2), driver.Step{SQL: set}), steps...)
	if let != "" {
		all = append(all, driver.Step{SQL: let})
	}
	err := tx.Batch(ctx, all)
	if err == nil {
		return nil
	}
	if at, ok := errors.AsType[*driver.StepError](err); ok {
		err = &driver.StepError{Index: min(max(at.Index-1, 0), len(steps)-1), Err: at.Err}
	}
	return db.undo(ctx, tx, err)
}

const withinSavepoint = "settle_within"

// WithinStages is like [Database.Within] with a savepoint, for statements that depend on the results of earlier ones.
func WithinStages(ctx context.Context, db *Database, tx driver.Execer, work func(driver.Execer) error) (err error) {
	defer func() { db.observe(err) }()
	set, _, let := db.Dialect.Savepoint(withinSavepoint)
	if _, err := tx.Exec(ctx, set); err != nil {
		return TxAborted(err)
	}
	if err = work(tx); err == nil && let != "" {
		_, err = tx.Exec(ctx, let)
	}
	if err == nil {
		return nil
	}
	return db.undo(ctx, tx, err)
}

// InsertStages is like [Database.Insert] for statements with unique keys that depend on the results of earlier ones.
// It calls plan before each try, while it holds no connection.
func InsertStages(ctx context.Context, db *Database, plan func() (work func(driver.Execer) error)) error {
	return db.awaitLocks(ctx, true, func() error {
		return RetryTx(ctx, db, func() error { return TransactLimited(ctx, db, db.Durable, plan()) })
	})
}

// undo rolls back to the savepoint after err, and returns the error for the caller.
func (db *Database) undo(ctx context.Context, tx driver.Execer, err error) error {
	_, back, let := db.Dialect.Savepoint(withinSavepoint)
	_, gone := tx.Exec(ctx, back)
	if gone == nil && let != "" {
		_, gone = tx.Exec(ctx, let)
	}
	if gone == nil {
		return err
	}
	if stopped := ctx.Err(); stopped != nil && !errors.Is(err, stopped) { // that is why the rollback failed
		err = fmt.Errorf("%w, after: %w", stopped, err)
	}
	return TxAborted(err)
}

// TxAborted returns the error for a caller whose transaction has become unusable.
func TxAborted(why error) error { return fmt.Errorf("%w: roll back and retry: %w", ErrTxAborted, why) }

// A Transactional is the Native value of a table's delivery.
type Transactional interface {
	// CommitsWithAck reports whether the handler runs in a transaction that commits with the ack, after all
	// middleware has returned.
	CommitsWithAck() bool
}
