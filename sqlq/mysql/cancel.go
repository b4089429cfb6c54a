package mysql

import (
	"cmp"
	"context"
	"database/sql/driver"
	"io"
	"time"
)

// This file cancels a handler's statements with KILL QUERY. The driver would close the connection
// when a statement's context ends, and the delivery would lose its transaction.

// cancelTimeout is how long a killed statement may take to end before its connection is closed.
const cancelTimeout = 2 * time.Second

// killInterval is the interval between KILLs of a statement that is still running.
const killInterval = 200 * time.Millisecond

// cancelConn is a driverConn that cancels statements on the server and stays open.
type cancelConn struct {
	*driverConn
	killer *killer
}

// cancelStmt is a prepared statement of a cancelConn.
type cancelStmt struct {
	nativeStmt
	conn *cancelConn
}

// nativeStmt lists the interfaces of the driver's statements, which a wrapper must keep.
type nativeStmt interface {
	driver.Stmt
	driver.StmtExecContext
	driver.StmtQueryContext
	driver.NamedValueChecker
}

// runKillable runs a statement, and sends KILL QUERY when ctx ends. The driver does not see the
// cancellation. It returns only when no KILL can hit a later statement.
func runKillable[T any](ctx context.Context, l *cancelConn, run func(context.Context) (T, error)) (T, error) {
	if ctx.Done() == nil {
		return run(ctx)
	}
	ended := make(chan struct{})
	killed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(killed)
		call, cancel := context.WithTimeout(context.WithoutCancel(ctx), cmp.Or(l.killer.cancelTimeout, cancelTimeout))
		defer cancel()
		// A KILL that overtakes the statement has no effect, so it is repeated.
		for err := error(nil); err == nil; {
			if err = l.killer.killQuery(call, l.sessionInfo); err == nil {
				select {
				case <-ended:
				case <-time.After(killInterval): // once call has ended, the next KILL fails
				}
			}
			select {
			case <-ended:
				return
			default:
			}
		}
		_ = l.socket.Close()
	})
	result, err := run(context.WithoutCancel(ctx))
	close(ended)
	if stop() {
		return result, err
	}
	<-killed
	if err == nil { // a killed SLEEP or GET_LOCK returns early without an error
		if c, ok := any(result).(io.Closer); ok {
			err = c.Close()
		}
	}
	if err == nil || errorNumber(err) == erQueryInterrupted {
		var none T
		return none, ctx.Err()
	}
	return result, err
}

func (l *cancelConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	return runKillable(ctx, l, func(ctx context.Context) (driver.Result, error) { return l.driverConn.ExecContext(ctx, query, args) })
}

func (l *cancelConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	return runKillable(ctx, l, func(ctx context.Context) (driver.Rows, error) { return l.driverConn.QueryContext(ctx, query, args) })
}

func (l *cancelConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	return runKillable(ctx, l, func(ctx context.Context) (driver.Stmt, error) {
		s, err := l.driverConn.PrepareContext(ctx, query)
		if err != nil {
			return nil, err
		}
		return &cancelStmt{s.(nativeStmt), l}, nil
	})
}

func (s *cancelStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return runKillable(ctx, s.conn, func(ctx context.Context) (driver.Result, error) { return s.nativeStmt.ExecContext(ctx, args) })
}

func (s *cancelStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return runKillable(ctx, s.conn, func(ctx context.Context) (driver.Rows, error) { return s.nativeStmt.QueryContext(ctx, args) })
}
