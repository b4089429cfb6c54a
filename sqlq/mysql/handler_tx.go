package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// handlerTx implements driver.Tx for a transaction that a handler also uses, as a *sql.Tx. It belongs
// to its conn until Commit or Rollback.
type handlerTx struct {
	c          *conn
	native     *sql.Tx
	unverified bool // the handler may have ended it since the last verify
	handedOut  bool // the handler has received it
}

const (
	rollbackTimeout = 5 * time.Second
	// guardSavepoint is set when the transaction begins. It is gone if the server has ended the
	// transaction since: after a deadlock, or an implicit commit such as CREATE TABLE.
	guardSavepoint = "settle_open"
)

var (
	errTxEnded = errors.New("the transaction ended before the handler returned, so its writes may be committed: check the handler for tx.Commit, tx.Rollback, a deadlock or an implicit commit such as CREATE TABLE; return settle.Ack() to commit")
	errTxBusy  = errors.New("the handler's transaction cannot be used; check that the handler closes the rows of every query")
)

func (c *conn) beginHandlerTx(ctx context.Context, first []driver.Step) (driver.Tx, error) {
	t := &handlerTx{c: c}
	err := c.call(ctx, func() (err error) {
		if c.noAutocommit { // an earlier query on c has begun a transaction
			if _, err := c.c.ExecContext(ctx, commit); err != nil {
				return err
			}
		}
		// Each statement has its own context, whose end must not end the transaction.
		t.native, err = c.c.BeginTx(context.WithoutCancel(ctx), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
		return c.explainBegin(err)
	})
	if err != nil {
		if !c.inAppTx {
			c.bad.Store(true)
		}
		return nil, err
	}
	c.handlerTx.Store(t)
	// If a deadlock ends the transaction, the handler's later statements must not be committed one by one.
	// Without autocommit they form a new transaction, which is rolled back.
	if err = runEach(ctx, t.sender(), []string{"SET SESSION autocommit = 0"}, first); isReadOnly(err) {
		c.retire()
	}
	if err == nil && c.id == 0 {
		err = t.native.QueryRowContext(ctx, "SELECT CAST(CONNECTION_ID() AS SIGNED)").Scan(&c.id)
	}
	if err == nil {
		_, err = t.native.ExecContext(ctx, "SAVEPOINT "+guardSavepoint)
	}
	if err != nil {
		return nil, errors.Join(err, t.Rollback(ctx))
	}
	return t, nil
}

func (t *handlerTx) sender() sender {
	return sender{querier: t.native, binds: t.c.pool.binds, maxPacket: t.c.maxPacket}
}

func (t *handlerTx) Native() any {
	t.unverified = true
	t.handedOut = true
	t.c.inHandler.Store(true)
	return t.native
}

// verify returns an error if the transaction has ended. It asks the server once after each use by the
// handler.
func (t *handlerTx) verify(ctx context.Context) error {
	if !t.unverified {
		return nil
	}
	if _, err := t.native.ExecContext(ctx, "RELEASE SAVEPOINT "+guardSavepoint); err != nil {
		if errorNumber(err) == erNoSavepoint || errors.Is(err, sql.ErrTxDone) {
			return fmt.Errorf("%w: %w", errTxEnded, err)
		}
		if errorNumber(err) == 0 && ctx.Err() == nil {
			return fmt.Errorf("%w: %w", errTxBusy, err)
		}
		return err
	}
	t.unverified = false
	t.c.inHandler.Store(false)
	return nil
}

// run verifies the transaction and then calls do.
func (t *handlerTx) run(ctx context.Context, do func() error) error {
	return t.c.call(ctx, func() error {
		if err := t.verify(ctx); err != nil {
			return err
		}
		return do()
	})
}

func (t *handlerTx) Exec(ctx context.Context, text string, args ...any) (n int64, err error) {
	err = t.run(ctx, func() error {
		n, err = t.sender().exec(ctx, text, args)
		return err
	})
	return n, err
}

func (t *handlerTx) Query(ctx context.Context, text string, args ...any) (found driver.Rows, err error) {
	err = t.run(ctx, func() error {
		found, err = t.sender().query(ctx, text, args)
		return err
	})
	return found, err
}

func (t *handlerTx) Batch(ctx context.Context, steps []driver.Step) error {
	return t.run(ctx, func() error {
		if err := runEach(ctx, t.sender(), nil, steps); err != nil || t.handedOut {
			return err
		}
		// Set the guard again, because releasing it also releases every later savepoint.
		_, err := t.native.ExecContext(ctx, "SAVEPOINT "+guardSavepoint)
		return err
	})
}

func (t *handlerTx) Commit(ctx context.Context, last, after []driver.Step) error {
	if err := t.Batch(ctx, last); err != nil {
		return errors.Join(err, t.Rollback(ctx))
	}
	if err := t.end(ctx, t.native.Commit); err != nil {
		t.c.Kill()
		return commitError(err)
	}
	t.restoreAutocommit(ctx)
	if err := runEach(ctx, t.c.sender(), nil, after); err != nil {
		return &driver.AfterError{Err: err}
	}
	return nil
}

func (t *handlerTx) CommitOr(ctx context.Context, last []driver.Step, back string) (open bool, err error) {
	return driver.CommitOr(ctx, t, last, back)
}

// Spoiled implements driver.Tx. A failed statement does not abort the transaction.
func (t *handlerTx) Spoiled() bool { return false }

// end commits or rolls back. The driver takes no context for that, so end aborts the connection when
// ctx ends.
func (t *handlerTx) end(ctx context.Context, how func() error) error {
	t.c.handlerTx.Store(nil)
	t.c.busy.Add(1)
	defer t.c.busy.Add(-1)
	defer context.AfterFunc(ctx, t.c.abort)()
	return how()
}

// Rollback implements driver.Tx. It ignores the cancellation of ctx, because a connection with an
// open transaction cannot be reused.
func (t *handlerTx) Rollback(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	err := t.end(ctx, t.native.Rollback)
	if err != nil && !errors.Is(err, sql.ErrTxDone) {
		t.c.Kill() // a statement of the handler may still be running
		return fmt.Errorf("rolling back: %w", err)
	}
	t.c.inHandler.Store(false)
	t.restoreAutocommit(ctx)
	return nil
}

// restoreAutocommit turns autocommit back on, if it was on. If that fails, the connection is discarded.
func (t *handlerTx) restoreAutocommit(ctx context.Context) {
	if t.c.noAutocommit {
		return
	}
	if _, err := t.c.c.ExecContext(ctx, "SET SESSION autocommit = 1"); err != nil {
		t.c.bad.Store(true)
	}
}

// userTx adapts the caller's transaction to driver.Execer.
type userTx struct{ to sender }

func (t userTx) Exec(ctx context.Context, text string, args ...any) (int64, error) {
	n, err := t.to.exec(ctx, text, args)
	return n, explainSnapshotConflict(err)
}

func (t userTx) Query(ctx context.Context, text string, args ...any) (driver.Rows, error) {
	found, err := t.to.query(ctx, text, args)
	return found, explainSnapshotConflict(err)
}

func (t userTx) Batch(ctx context.Context, steps []driver.Step) error {
	err := runEach(ctx, t.to, nil, steps)
	if at, ok := errors.AsType[*driver.StepError](err); ok {
		at.Err = explainSnapshotConflict(at.Err)
	}
	return err
}

// explainSnapshotConflict adds the remedy to error 1020, with which MariaDB rolls back a transaction that
// locks a row that has changed since its first read.
func explainSnapshotConflict(err error) error {
	if errorNumber(err) != erRecordChanged {
		return err
	}
	return fmt.Errorf("%w; to avoid this conflict, begin the transaction at READ COMMITTED, or turn off %s", err, snapshotIsolation)
}

var _ driver.Tx = (*handlerTx)(nil)
