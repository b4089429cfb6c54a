package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file has the transactions that stay open between calls: the engine's, a handler's view of that, and a caller's own.

// tx implements engine.Tx.
type tx struct {
	c       *conn
	native  pgx.Tx
	shared  bool // with a handler
	handled bool // nothing of ours was sent since
}

// errTxEnded says that a handler has ended its transaction in a way of its own.
var errTxEnded = errors.New("a statement in the handler ended the transaction")

// open returns an error if there is no transaction any more.
func (t *tx) open() error {
	if !t.shared {
		return nil
	}
	t.c.takeBack()
	if t.c.native.PgConn().TxStatus() == 'I' && !t.c.native.IsClosed() {
		return errTxEnded
	}
	return nil
}

func (t *tx) Exec(ctx context.Context, sql string, args ...any) (n int64, err error) {
	if t.handled {
		err = t.Batch(ctx, []engine.Step{{SQL: sql, Args: args, Touched: func(touched int64) { n = touched }}})
		return n, err
	}
	if err := t.open(); err != nil {
		return 0, err
	}
	return t.c.Exec(ctx, sql, args...)
}

func (t *tx) Query(ctx context.Context, sql string, args ...any) (found engine.Rows, err error) {
	if err := t.open(); err != nil {
		return nil, err
	}
	if !t.handled {
		return t.c.Query(ctx, sql, args...)
	}
	err = t.asOurselves(ctx, sql, func(head []engine.Step) error {
		found, err = queryBehind(ctx, t.c.native, head, sql, args)
		return err
	})
	return found, err
}

func (t *tx) Batch(ctx context.Context, steps []engine.Step) error {
	if err := t.open(); err != nil {
		return err
	}
	if t.c.native.PgConn().TxStatus() == 'E' && len(steps) > 1 {
		// A statement has failed, and the first step takes that back. Until then the server prepares no
		// statement, and pgx prepares all of a batch before it sends the first.
		if err := together(ctx, t.c.native, steps[:1]); err != nil {
			return err
		}
		steps, t.handled = steps[1:], false
	}
	if len(steps) == 0 {
		return nil
	}
	return t.asOurselves(ctx, steps[0].SQL, func(head []engine.Step) error { return together(ctx, t.c.native, steps, head...) })
}

func (t *tx) Commit(ctx context.Context, last, after []engine.Step) error {
	if !t.shared {
		return finish(ctx, t.c.native, nil, last, after)
	}
	// pgx has to know that it is over: the handler may still have it.
	if err := t.Batch(ctx, last); err != nil {
		return errors.Join(err, t.Rollback(ctx))
	}
	if err := t.native.Commit(ctx); err != nil {
		return errors.Join(commitError(err), tidy(t.c.native, err))
	}
	if err := together(ctx, t.c.native, after); err != nil {
		return &engine.AfterError{Err: err}
	}
	return nil
}

// CommitOr implements engine.Tx.
func (t *tx) CommitOr(ctx context.Context, last []engine.Step, back string) (open bool, err error) {
	if t.shared {
		err = t.Batch(ctx, last)
		if err == nil {
			return false, t.Commit(ctx, nil, nil)
		}
	} else if _, err = attempt(ctx, t.c.native, nil, last, nil); err == nil {
		return false, nil
	}
	if !t.c.native.IsClosed() && t.c.native.PgConn().TxStatus() == 'E' {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second) // it may be what ended the steps
		defer cancel()
		if together(ctx, t.c.native, []engine.Step{{SQL: back}}) == nil {
			return true, err
		}
	}
	return false, errors.Join(commitError(err), t.Rollback(ctx))
}

// Rollback does not end with ctx: a connection in a transaction is of no use to anybody.
func (t *tx) Rollback(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	t.c.takeBack()
	err := t.native.Rollback(ctx)
	if errors.Is(err, pgx.ErrTxClosed) {
		return nil
	}
	return err
}

func (t *tx) Native() any {
	t.shared, t.handled = true, true
	delete(t.c.native.PgConn().CustomData(), fixedKey) // a handler may SET what outlives its transaction
	if t.c.lent != nil {
		return t.c.lend()
	}
	return handlersTx{t.native}
}

// handlersTx is a transaction in the hands of a handler, which does not end it.
type handlersTx struct{ pgx.Tx }

var errNotYours = errors.New("postgres: a handler must not commit or roll back its transaction; return settle.Ack() to commit")

func (handlersTx) Commit(context.Context) error   { return errNotYours }
func (handlersTx) Rollback(context.Context) error { return errNotYours }

// userTx makes an Execer of a transaction, or anything like it, of the caller's.
type userTx struct{ q querier }

func (t userTx) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	return affected(t.q.Exec(ctx, sql, args...))
}

func (t userTx) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	return rowsOf(t.q.Query(ctx, sql, args...))
}

func (t userTx) Batch(ctx context.Context, steps []engine.Step) error {
	return together(ctx, t.q, steps)
}
