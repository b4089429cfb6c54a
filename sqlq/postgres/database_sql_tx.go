package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lends a transaction to a handler as a *sql.Tx. The engine begins and ends the
// transaction with pgx, which needs fewer round trips. In between, database/sql uses the connection
// through pgx's stdlib driver. Once the transaction is reclaimed, database/sql blocks any further
// use by open rows or by a handler that is still running.

// lendingPool is an driver.DB whose transactions reach handlers as *sql.Tx.
type lendingPool struct {
	pool
	lender func() *sql.DB
}

func (l *lendingPool) Conn(ctx context.Context) (driver.Conn, error) {
	use, err := l.line.Begin(ctx)
	if err != nil {
		return nil, err
	}
	c, err := stdlib.GetPoolConnector(l.p).Connect(ctx)
	if err != nil {
		use.End(false)
		return nil, err
	}
	std := c.(*stdlib.Conn)
	l.failover.inspect(std.Conn())
	return &conn{use: use, native: std.Conn(), lent: &lentConn{Conn: std, lender: l.lender}}, nil
}

// lentConn is the sqldriver.Conn that database/sql gets. Its transaction is already open, and only the
// engine ends it. It belongs to one conn and lives as long as that.
type lentConn struct {
	*stdlib.Conn
	lender func() *sql.DB

	mu sync.Mutex // guards tx; held throughout reclaim
	tx *sql.Tx    // nil unless a handler has the transaction

	reclaiming atomic.Bool // the next Rollback comes from reclaim
	rolledBack atomic.Bool // the handler called Rollback
}

// lentKey is the context key that passes a *lentConn to lentConnector.
type lentKey struct{}

// lentConnector is a sqldriver.Connector that returns the connection in the context.
type lentConnector struct{}

func (lentConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	return ctx.Value(lentKey{}).(*lentConn), nil
}

func (lentConnector) Driver() sqldriver.Driver { return stdlib.GetDefaultDriver() }

// newLender returns the *sql.DB that wraps lent connections. It keeps no idle connections, so that
// each transaction uses the connection in its own context.
func newLender() *sql.DB {
	db := sql.OpenDB(lentConnector{})
	db.SetMaxIdleConns(0)
	return db
}

// BeginTx implements sqldriver.ConnBeginTx.
func (l *lentConn) BeginTx(context.Context, sqldriver.TxOptions) (sqldriver.Tx, error) {
	return lentTx{l}, nil
}

// Close implements sqldriver.Conn. It does nothing, because the engine owns the connection.
func (*lentConn) Close() error { return nil }

// lentTx is the sqldriver.Tx of a lentConn. It records a rollback, and sends nothing to the server.
type lentTx struct{ l *lentConn }

// Commit implements sqldriver.Tx.
func (lentTx) Commit() error { return errHandlerEndsTx }

// Rollback implements sqldriver.Tx.
func (t lentTx) Rollback() error {
	if !t.l.reclaiming.Load() {
		t.l.rolledBack.Store(true)
	}
	return errHandlerEndsTx
}

// lend returns the connection's open transaction as a *sql.Tx, or nil if the DB is closed.
func (c *conn) lend() any {
	c.lent.reclaiming.Store(false)
	c.lent.rolledBack.Store(false)
	tx, err := c.lent.lender().BeginTx(context.WithValue(context.Background(), lentKey{}, c.lent), nil)
	if err != nil {
		return nil
	}
	c.lent.mu.Lock()
	c.lent.tx = tx
	c.lent.mu.Unlock()
	if c.isKilled() { // Kill may have run before tx was set
		go c.reclaim()
	}
	return tx
}

func (c *conn) isKilled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.killed
}

// reclaimTimeout is how long reclaim waits for a handler's running statement before it closes the socket.
const reclaimTimeout = 5 * time.Second

// reclaim ends the handler's *sql.Tx, if any, and waits until nothing uses the connection through it.
func (c *conn) reclaim() {
	l := c.lent
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.tx == nil {
		return
	}
	late := time.AfterFunc(reclaimTimeout, c.closeSocket)
	l.reclaiming.Store(true)
	_ = l.tx.Rollback() // the handler may already have called it
	late.Stop()
	l.tx = nil
	if c.isKilled() { // free the pool's slot without waiting for the handler
		l.release(true)
	}
}

// release returns the connection to its pool, which closes it if a transaction is still open. A
// killed connection is closed first.
func (l *lentConn) release(killed bool) {
	if killed {
		closeConn(l.Conn.Conn())
	}
	_ = l.Conn.Close()
}

var (
	_ driver.DB             = (*lendingPool)(nil)
	_ sqldriver.ConnBeginTx = (*lentConn)(nil)
)
