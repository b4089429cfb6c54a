package engine

import (
	"context"
	"database/sql"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Execer runs SQL on a pool, on one connection or in a transaction.
type Execer = driver.Execer

// Step is one statement of a batch.
type Step = driver.Step

// StepError reports which step of a batch failed.
type StepError = driver.StepError

// Rows is the result of a query. [*sql.Rows] implements it.
type Rows = driver.Rows

// Sequence runs steps one by one. It implements Batch for drivers without pipelining.
func Sequence(ctx context.Context, ex Execer, steps []Step) error {
	return driver.Sequence(ctx, ex, steps)
}

// DB is a connection pool. Its Batch runs in a new transaction. After an error marked by [Unsure],
// that transaction may have committed.
type DB = driver.DB

// Conn is one connection. Only Cancel and Kill may be called concurrently with other methods.
type Conn = driver.Conn

// Tx is a transaction on a [Conn].
type Tx = driver.Tx

// AfterError reports that a transaction committed but a later statement on its connection failed.
type AfterError = driver.AfterError

// Unsure marks err as leaving it unknown whether a transaction committed.
func Unsure(err error) error {
	return driver.Unsure(err)
}

// IsUnsure reports whether err, or an error that it wraps, was marked by [Unsure].
func IsUnsure(err error) bool {
	return driver.IsUnsure(err)
}

// CommitOr implements [Tx.CommitOr] using the other methods of tx.
func CommitOr(ctx context.Context, tx Tx, last []Step, back string) (open bool, err error) {
	return driver.CommitOr(ctx, tx, last, back)
}

// SQLTx adapts a database/sql transaction. It returns nil if tx is nil.
func SQLTx(tx *sql.Tx) Execer {
	return driver.SQLTx(tx)
}

// SQL is a [DB] on a database/sql pool. The database must reject ROLLBACK when no transaction is
// open, as SQLite does. That shows whether a failed commit took effect.
type SQL = driver.SQL

// Run runs work in a transaction. It may call work more than once.
type Run = driver.Run

// Gate serializes the writers of a process, in arrival order, for a database that allows one writer
// at a time. A nil Gate never blocks.
type Gate = driver.Gate

// NewGate returns an open gate.
func NewGate() *Gate {
	return driver.NewGate()
}

// Connected starts the time limit of the call under ctx, now that it has a connection, and
// registers that connection's [Conn.Cancel]. Call over when the call ends. A [DB] uses it in Batch,
// so that waiting for the pool does not count as waiting for a row lock.
func Connected(ctx context.Context, cancel func(context.Context)) (over func()) {
	return driver.Connected(ctx, cancel)
}

// Repeated reports whether the engine retries the call under ctx if it fails. A [DB] may then skip
// checking the connection first.
func Repeated(ctx context.Context) bool {
	return driver.Repeated(ctx)
}
