package driver

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// SQLTx adapts a database/sql transaction. It returns nil if tx is nil.
func SQLTx(tx *sql.Tx) Execer {
	if tx == nil {
		return nil
	}
	return sqlTx{tx}
}

type sqlTx struct{ tx *sql.Tx }

func (t sqlTx) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	return affected(t.tx.ExecContext(ctx, query, args...))
}

func (t sqlTx) Query(ctx context.Context, query string, args ...any) (Rows, error) {
	return rowsOf(t.tx.QueryContext(ctx, query, args...))
}

func (t sqlTx) Batch(ctx context.Context, steps []Step) error { return Sequence(ctx, t, steps) }

// SQL is a [DB] on a database/sql pool. The database must reject ROLLBACK when no transaction is
// open, as SQLite does. That shows whether a failed commit took effect.
type SQL struct {
	// Pool provides the connections.
	Pool *sql.DB
	// BeginWith is the statement that begins a transaction.
	BeginWith string
	// Busy reports whether an error was caused by another connection's lock. Connecting, beginning
	// a transaction and statements outside a transaction are then retried. It may be nil.
	Busy func(error) bool
	// Patience is how long busy calls are retried.
	Patience time.Duration
	// WrapRows wraps the result of every query, to adjust how values are scanned. It may be nil.
	WrapRows func(*sql.Rows) Rows
	// WrapError wraps the error of every Exec and Query, to add advice. It may be nil.
	WrapError func(error) error
}

var _ DB = (*SQL)(nil)

// Exec implements [Execer].
func (s *SQL) Exec(ctx context.Context, query string, args ...any) (n int64, err error) {
	err = s.patiently(ctx, func() error {
		n, err = affected(s.Pool.ExecContext(ctx, query, args...))
		return err
	})
	return n, s.wrapError(err)
}

// Query implements [Execer].
func (s *SQL) Query(ctx context.Context, query string, args ...any) (rows Rows, err error) {
	err = s.patiently(ctx, func() error {
		rows, err = s.wrapped(s.Pool.QueryContext(ctx, query, args...))
		return err
	})
	return rows, err
}

// Batch implements [DB]. It uses one transaction and one round trip per step.
func (s *SQL) Batch(ctx context.Context, steps []Step) error {
	return InTx(ctx, s, nil, func(ex Execer) error { return Sequence(ctx, ex, steps) })
}

// Conn implements [DB]. The connection prepares each statement once.
func (s *SQL) Conn(ctx context.Context) (Conn, error) {
	c := &sqlConn{of: s, prepared: make(map[string]*sql.Stmt)}
	err := s.patiently(ctx, func() (err error) {
		c.conn, err = s.Pool.Conn(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return c, nil
}

// patiently retries a call while the database is busy. Each try waits no longer than the
// connection's busy timeout, so the loop ends soon after ctx does.
func (s *SQL) patiently(ctx context.Context, call func() error) error {
	var started time.Time
	for pause := time.Millisecond; ; pause = backoff.Next(pause, 20*time.Millisecond) {
		err := call()
		if err == nil || s.Busy == nil || !s.Busy(err) {
			return err
		}
		if started.IsZero() {
			started = time.Now()
		}
		if time.Since(started) >= s.Patience {
			return err
		}
		if !ctxtime.Sleep(ctx, pause) {
			return errors.Join(context.Cause(ctx), err)
		}
	}
}

// sqlConn is a pinned connection. Its transactions are plain statements, so
// that they are prepared as all others are.
type sqlConn struct {
	of       *SQL
	conn     *sql.Conn
	prepared map[string]*sql.Stmt
	broken   bool // its transaction may still be open
}

func (c *sqlConn) stmt(ctx context.Context, query string) (*sql.Stmt, error) {
	if s := c.prepared[query]; s != nil {
		return s, nil
	}
	s, err := c.conn.PrepareContext(ctx, query)
	if err == nil {
		c.prepared[query] = s
	}
	return s, err
}

func (c *sqlConn) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	s, err := c.stmt(ctx, query)
	if err != nil {
		return 0, err
	}
	n, err := affected(s.ExecContext(ctx, args...))
	return n, c.of.wrapError(err)
}

func (c *sqlConn) Query(ctx context.Context, query string, args ...any) (Rows, error) {
	s, err := c.stmt(ctx, query)
	if err != nil {
		return nil, err
	}
	return c.of.wrapped(s.QueryContext(ctx, args...))
}

func (c *sqlConn) Batch(ctx context.Context, steps []Step) error { return Sequence(ctx, c, steps) }

func (c *sqlConn) Begin(ctx context.Context, first ...Step) (Tx, error) {
	tx, err := c.begin(ctx)
	if err != nil {
		return nil, err
	}
	if err := Sequence(ctx, tx, first); err != nil {
		return nil, errors.Join(err, tx.Rollback(ctx))
	}
	return tx, nil
}

func (c *sqlConn) Transact(ctx context.Context, steps, after []Step) error {
	tx, err := c.begin(ctx)
	if err != nil {
		return err
	}
	return tx.Commit(ctx, steps, after)
}

func (c *sqlConn) Ping(ctx context.Context) error { return c.conn.PingContext(ctx) }

// Name implements [Conn]. These connections have no server-side identity.
func (c *sqlConn) Name() string { return "" }

// begin does not run under ctx: a driver may start a goroutine to watch the context, and an
// interrupted BEGIN may still have taken effect.
func (c *sqlConn) begin(ctx context.Context) (*sqlConnTx, error) {
	detached := context.WithoutCancel(ctx)
	s, err := c.stmt(detached, c.of.BeginWith)
	if err != nil {
		return nil, err
	}
	err = c.of.patiently(ctx, func() error {
		_, err := s.ExecContext(detached)
		return err
	})
	if err != nil {
		return nil, err
	}
	return (*sqlConnTx)(c), nil
}

func (c *sqlConn) Close() error {
	var errs []error
	for _, s := range c.prepared {
		errs = append(errs, s.Close())
	}
	if c.broken {
		c.Kill()
	}
	if err := c.conn.Close(); err != nil && !errors.Is(err, sql.ErrConnDone) {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Cancel implements [Conn]. It does nothing, because these statements never wait for row locks and
// have their own timeout.
func (c *sqlConn) Cancel(context.Context) {}

// Kill makes the pool drop the connection. It waits for a running call, which its own context
// bounds.
func (c *sqlConn) Kill() { _ = c.conn.Raw(func(any) error { return sqldriver.ErrBadConn }) }

// sqlConnTx is the transaction of a sqlConn.
type sqlConnTx sqlConn

func (t *sqlConnTx) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	return (*sqlConn)(t).Exec(ctx, query, args...)
}

func (t *sqlConnTx) Query(ctx context.Context, query string, args ...any) (Rows, error) {
	return (*sqlConn)(t).Query(ctx, query, args...)
}

func (t *sqlConnTx) Batch(ctx context.Context, steps []Step) error { return Sequence(ctx, t, steps) }

func (t *sqlConnTx) Native() any { return nil }

func (t *sqlConnTx) Commit(ctx context.Context, last, after []Step) error {
	if err := Sequence(ctx, t, last); err != nil {
		return errors.Join(err, t.Rollback(ctx))
	}
	if _, err := (*sqlConn)(t).Exec(context.WithoutCancel(ctx), "COMMIT"); err != nil {
		if t.Rollback(ctx) == nil { // the transaction was still open
			return err
		}
		return Unsure(err)
	}
	if err := Sequence(ctx, (*sqlConn)(t), after); err != nil {
		return &AfterError{err}
	}
	return nil
}

func (t *sqlConnTx) CommitOr(ctx context.Context, last []Step, back string) (bool, error) {
	return CommitOr(ctx, t, last, back)
}

func (t *sqlConnTx) Spoiled() bool { return false }

func (t *sqlConnTx) Rollback(ctx context.Context) error {
	_, err := (*sqlConn)(t).Exec(context.WithoutCancel(ctx), "ROLLBACK")
	if err != nil {
		t.broken = true
	}
	return err
}

func affected(r sql.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return r.RowsAffected()
}

func (s *SQL) wrapError(err error) error {
	if err == nil || s.WrapError == nil {
		return err
	}
	return s.WrapError(err)
}

// wrapped is like rowsOf, but applies WrapRows and WrapError.
func (s *SQL) wrapped(rows *sql.Rows, err error) (Rows, error) {
	if err != nil || s.WrapRows == nil {
		return rowsOf(rows, s.wrapError(err))
	}
	return s.WrapRows(rows), nil
}

func rowsOf(rows *sql.Rows, err error) (Rows, error) {
	if err != nil {
		return nil, err
	}
	return rows, nil
}
