package postgres

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file lends transactions to handlers as the *sql.Tx of database/sql. The engine begins and ends them by pgx, in its few
// round trips; in between database/sql has the connection, by the driver of pgx's package stdlib. It takes care that nobody uses it
// once the transaction is taken back: neither rows that were left open, nor a handler that goes on.

// lending is a pool whose connections lend their transactions so. It implements engine.DB.
type lending struct {
	pool
	lender func() *sql.DB
}

func (l *lending) Conn(ctx context.Context) (engine.Conn, error) {
	c, err := stdlib.GetPoolConnector(l.p).Connect(ctx)
	if err != nil {
		return nil, err
	}
	std := c.(*stdlib.Conn)
	l.failover.inspect(std.Conn())
	return &conn{native: std.Conn(), lent: &lent{Conn: std, lender: l.lender}}, nil
}

// lent is a connection as database/sql gets it: its transaction is open already, and the engine ends it.
type lent struct {
	*stdlib.Conn
	lender func() *sql.DB

	mu sync.Mutex // guards tx, and is held until it is taken back
	tx *sql.Tx    // nil: no handler has one

	taking atomic.Bool // it is taken back
	undone atomic.Bool // the handler has rolled it back before that
}

// lentKey is where a context has the *lent that a transaction is to be made of.
type lentKey struct{}

// lender is the driver of a *sql.DB whose only connections are those that are lent.
type lender struct{}

func (lender) Connect(ctx context.Context) (driver.Conn, error) {
	return ctx.Value(lentKey{}).(*lent), nil
}

func (lender) Driver() driver.Driver { return stdlib.GetDefaultDriver() }

// newLender opens that *sql.DB. It keeps no connection, so that each transaction is on the one that it was made of.
func newLender() *sql.DB {
	db := sql.OpenDB(lender{})
	db.SetMaxIdleConns(0)
	return db
}

// BeginTx implements driver.ConnBeginTx.
func (l *lent) BeginTx(context.Context, driver.TxOptions) (driver.Tx, error) { return lentTx{l}, nil }

// Close implements driver.Conn: the connection stays the engine's.
func (*lent) Close() error { return nil }

// lentTx is told how a *sql.Tx ends. Nothing ends at the server by that.
type lentTx struct{ l *lent }

// Commit implements driver.Tx.
func (lentTx) Commit() error { return errNotYours }

// Rollback implements driver.Tx.
func (t lentTx) Rollback() error {
	if !t.l.taking.Load() {
		t.l.undone.Store(true)
	}
	return errNotYours
}

// lend returns the transaction that is open on the connection; nil once the DB is closed.
func (c *conn) lend() any {
	c.lent.taking.Store(false)
	c.lent.undone.Store(false)
	tx, err := c.lent.lender().BeginTx(context.WithValue(context.Background(), lentKey{}, c.lent), nil)
	if err != nil {
		return nil
	}
	c.lent.mu.Lock()
	c.lent.tx = tx
	c.lent.mu.Unlock()
	if c.isKilled() { // and whoever did that may have found nothing to take back
		go c.takeBack()
	}
	return tx
}

func (c *conn) isKilled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.killed
}

// takePatience is how long a statement that a handler has left behind may go on. Then the connection is ended.
const takePatience = 5 * time.Second

// takeBack ends the *sql.Tx of a handler, if there is one, and returns when nobody uses the connection by it.
func (c *conn) takeBack() {
	l := c.lent
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.tx == nil {
		return
	}
	late := time.AfterFunc(takePatience, c.cut)
	l.taking.Store(true)
	_ = l.tx.Rollback() // the handler may have tried that itself
	late.Stop()
	l.tx = nil
	if c.isKilled() { // the pool is rid of it at once, and not when the handler returns
		l.release(true)
	}
}

// release gives the connection back to its pool, which ends it if a transaction is still open; or ends it, if it was killed.
func (l *lent) release(killed bool) {
	if killed {
		end(l.Conn.Conn())
	}
	_ = l.Conn.Close()
}

var (
	_ engine.DB          = (*lending)(nil)
	_ driver.ConnBeginTx = (*lent)(nil)
)
