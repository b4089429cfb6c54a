package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file has the transactions that stay open between calls: the engine's, a handler's view of
// it, and a caller's own.

// tx implements driver.Tx. It occupies its conn from Begin until the commit or rollback.
type tx struct {
	c            *conn
	native       pgx.Tx
	shared       bool // a handler has received the transaction
	afterHandler bool // the engine has sent nothing since then

	commitsAsHandler bool   // see resumeHandlerRole
	handlerRole      string // the role to resume, or empty
}

// errTxEnded reports that a handler ended its transaction with its own SQL.
var errTxEnded = errors.New("a statement in the handler ended the transaction")

// checkOpen reclaims the transaction from a handler, and returns an error if the handler ended it.
func (t *tx) checkOpen() error {
	if !t.shared {
		return nil
	}
	t.c.reclaim()
	if t.c.native.PgConn().TxStatus() == 'I' && !t.c.native.IsClosed() {
		return errTxEnded
	}
	return nil
}

func (t *tx) Exec(ctx context.Context, sql string, args ...any) (n int64, err error) {
	if t.afterHandler {
		err = t.Batch(ctx, []driver.Step{{SQL: sql, Args: args, Touched: func(touched int64) { n = touched }}})
		return n, err
	}
	if err := t.checkOpen(); err != nil {
		return 0, err
	}
	return t.c.Exec(ctx, sql, args...)
}

func (t *tx) Query(ctx context.Context, sql string, args ...any) (found driver.Rows, err error) {
	if err := t.checkOpen(); err != nil {
		return nil, err
	}
	if !t.afterHandler {
		return t.c.Query(ctx, sql, args...)
	}
	err = t.withOwnRole(ctx, sql, func(head []driver.Step) error {
		found, err = queryAfter(ctx, t.c.native, head, sql, args)
		return err
	})
	return found, err
}

func (t *tx) Batch(ctx context.Context, steps []driver.Step) error {
	if err := t.checkOpen(); err != nil {
		return err
	}
	if t.c.native.PgConn().TxStatus() == 'E' && len(steps) > 1 {
		// The transaction is aborted, and the first step rolls back to a savepoint. It must go alone: the
		// server prepares nothing until then, and pgx prepares a whole batch before running it.
		if err := pipeline(ctx, t.c.native, steps[:1]); err != nil {
			return err
		}
		steps = steps[1:]
		t.afterHandler = false
	}
	if len(steps) == 0 {
		return nil
	}
	return t.withOwnRole(ctx, steps[0].SQL, func(head []driver.Step) error { return pipeline(ctx, t.c.native, steps, head...) })
}

func (t *tx) Commit(ctx context.Context, last, after []driver.Step) error {
	if !t.shared {
		if err := commitSteps(ctx, t.c.native, nil, last, after); err != nil || !t.c.durable {
			return err
		}
		return checkReplicated(ctx, t.c.native)
	}
	// Commit through pgx, so that a handler that still holds the pgx.Tx cannot use it.
	if err := t.Batch(ctx, append(last, t.resumeHandlerRole()...)); err != nil {
		return errors.Join(err, t.Rollback(ctx))
	}
	setInHandler(t.c.native, false)
	if err := t.native.Commit(ctx); err != nil {
		return errors.Join(commitError(err), rollbackAfter(t.c.native, err))
	}
	if err := pipeline(ctx, t.c.native, after); err != nil {
		return &driver.AfterError{Err: err}
	}
	return nil
}

// CommitOr implements driver.Tx.
func (t *tx) CommitOr(ctx context.Context, last []driver.Step, back string) (open bool, err error) {
	if t.shared {
		err = t.Batch(ctx, last)
		if err == nil {
			return false, t.Commit(ctx, nil, nil)
		}
	} else if _, err = tryCommit(ctx, t.c.native, nil, last, nil); err == nil {
		return false, nil
	}
	if !t.c.native.IsClosed() && t.c.native.PgConn().TxStatus() == 'E' {
		// The steps may have failed because ctx ended.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		if pipeline(ctx, t.c.native, []driver.Step{{SQL: back}}) == nil {
			return true, err
		}
	}
	return false, errors.Join(commitError(err), t.Rollback(ctx))
}

// Rollback ignores the cancellation of ctx, because a connection in a transaction cannot be reused.
func (t *tx) Rollback(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	t.c.reclaim()
	err := t.native.Rollback(ctx)
	if errors.Is(err, pgx.ErrTxClosed) {
		return nil
	}
	return err
}

func (t *tx) Native() any {
	t.shared = true
	t.afterHandler = true
	delete(t.c.native.PgConn().CustomData(), fixedKey) // a handler's SET can outlive its transaction
	if t.c.lent != nil {
		return t.c.lend()
	}
	return handlerTx{t.native}
}

// handlerTx is the pgx.Tx that a handler receives. It rejects Commit and Rollback.
type handlerTx struct{ pgx.Tx }

var errHandlerEndsTx = errors.New("postgres: a handler must not commit or roll back its transaction; return settle.Ack() to commit")

func (handlerTx) Commit(context.Context) error   { return errHandlerEndsTx }
func (handlerTx) Rollback(context.Context) error { return errHandlerEndsTx }

// userTx adapts a caller's transaction to driver.Execer.
type userTx struct{ q querier }

func (t userTx) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	return affected(t.q.Exec(ctx, sql, args...))
}

func (t userTx) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return rowsOf(t.q.Query(ctx, sql, args...))
}

func (t userTx) Batch(ctx context.Context, steps []driver.Step) error {
	return pipeline(ctx, t.q, steps)
}
