package postgres

import (
	"context"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
)

// This file decides how a statement on a pool of Open ends with its context. A cancel request keeps the
// connection, so that a handler does not lose the transaction of its delivery. But a cancelled commit can
// report success; see replication.go. The application's pool therefore sends cancel requests only during
// a handler's transaction, and otherwise closes the connection, as pgx does by default.

// watcherKey is the CustomData key of a connection's *contextWatcher. A wrapped pool has none.
const watcherKey = "settle.watcher"

// contextWatcher implements ctxwatch.Handler for one connection.
type contextWatcher struct {
	conn      *pgconn.PgConn
	always    bool        // it always sends cancel requests
	inHandler atomic.Bool // a handler's transaction is open, and is not being committed
	running   ctxwatch.Handler
}

// watchContexts returns the BuildContextWatcherHandler of a pool.
func watchContexts(alwaysCancel bool) func(*pgconn.PgConn) ctxwatch.Handler {
	return func(c *pgconn.PgConn) ctxwatch.Handler {
		w := &contextWatcher{conn: c, always: alwaysCancel}
		c.CustomData()[watcherKey] = w
		return w
	}
}

func (w *contextWatcher) HandleCancel(ctx context.Context) {
	w.running = &pgconn.DeadlineContextWatcherHandler{Conn: w.conn.Conn()}
	if w.always || w.inHandler.Load() {
		w.running = &pgconn.CancelRequestContextWatcherHandler{Conn: w.conn, DeadlineDelay: cancelTimeout}
	}
	w.running.HandleCancel(ctx)
}

func (w *contextWatcher) HandleUnwatchAfterCancel() { w.running.HandleUnwatchAfterCancel() }

// setInHandler turns the cancel requests of a connection of the application's pool on or off.
func setInHandler(c *pgx.Conn, on bool) {
	if w, ok := c.PgConn().CustomData()[watcherKey].(*contextWatcher); ok {
		w.inHandler.Store(on)
	}
}
