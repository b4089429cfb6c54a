package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file adapts pgx pools and connections to the engine's interfaces.

// rows adapts pgx.Rows to driver.Rows.
type rows struct{ pgx.Rows }

func (r rows) Close() error {
	r.Rows.Close()
	return r.Rows.Err()
}

func affected(tag pgconn.CommandTag, err error) (int64, error) { return tag.RowsAffected(), err }

func rowsOf(r pgx.Rows, err error) (driver.Rows, error) {
	if err != nil {
		return nil, err
	}
	return rows{r}, nil
}

// querier is implemented by pgx's pools, connections and transactions.
type querier interface {
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
}

// pool implements driver.DB.
type pool struct {
	p        *pgxpool.Pool
	durable  bool // commits of Batch wait for the disk
	failover *failover
	demand   connlimit.Pools // of the whole DB, for the start-up checks
	overflow *overflow       // nil unless p is the application's pool
	line     *admission.Line // nil for the transactions of DB.HandlerTx, which are the application's
}

// Line returns the line in which the pool's statements wait.
func (p *pool) Line() *admission.Line { return p.line }

// Pipelines implements driver.Pipeliner.
func (*pool) Pipelines() {}

// Overflows reports whether lease renewals can run while the pool is exhausted.
func (p *pool) Overflows() bool { return p.overflow != nil }

// pooledConn is a connection with its slot in the line.
type pooledConn struct {
	*pgxpool.Conn
	use *admission.Statement
}

// release returns the connection and its slot. It may be called more than once.
func (c pooledConn) release(succeeded bool) {
	c.Release()
	c.use.End(succeeded)
}

func (p *pool) acquire(ctx context.Context) (pooledConn, error) {
	use, err := p.line.Begin(ctx)
	if err != nil {
		return pooledConn{}, err
	}
	c, err := p.overflow.acquire(ctx, p.p)
	if err != nil {
		use.End(false)
		p.failover.checkIfTimedOut(ctx)
		return pooledConn{}, err
	}
	use.Connected()
	p.failover.inspect(c.Conn())
	delete(c.Conn().PgConn().CustomData(), unreplicatedKey)
	return pooledConn{c, use}, nil
}

func (p *pool) Exec(ctx context.Context, sql string, args ...any) (_ int64, err error) {
	c, err := p.acquire(ctx)
	if err != nil {
		return 0, err
	}
	defer p.failover.checkIfTimedOut(ctx)
	defer func() { c.release(err == nil) }()
	tag, err := c.Exec(ctx, sql, args...)
	p.failover.observe(err)
	return affected(tag, err)
}

func (p *pool) Batch(ctx context.Context, steps []driver.Step) (err error) {
	c, err := p.acquire(ctx)
	if err != nil {
		return err
	}
	defer p.failover.checkIfTimedOut(ctx)
	defer func() { c.release(err == nil) }()
	native := c.Conn.Conn()
	defer driver.Connected(ctx, func(ctx context.Context) { cancelQuery(ctx, native) })()
	if err := p.batch(ctx, native, steps); err != nil || !p.durable {
		return err
	}
	return checkReplicated(ctx, native)
}

func (p *pool) batch(ctx context.Context, native *pgx.Conn, steps []driver.Step) error {
	first := lockSteps(ctx)
	if needsPrimary(steps) { // Pgpool-II can hang if it sends a BEGIN to two servers and the rest to one
		return pipeline(ctx, native, steps, append(first, plannerSteps(ctx, native, steps)...)...)
	}
	if durable, fixed := native.PgConn().CustomData()[fixedKey].(bool); fixed && (durable || !p.durable) {
		var err error
		if p.durable && len(first)+len(steps) == 1 {
			err = autocommit(ctx, native, &steps[0])
		} else {
			err = pipeline(ctx, native, steps, first...)
		}
		if err != nil {
			return errors.Join(commitError(err), rollbackAfter(native, err))
		}
		return nil
	}
	first = append(first, plannerSteps(ctx, native, steps)...)
	if p.durable {
		first = append(first, durable...)
	}
	return transact(ctx, native, first, steps, nil)
}

func (p *pool) Conn(ctx context.Context) (driver.Conn, error) {
	c, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	return &conn{c: c.Conn, use: c.use, native: c.Conn.Conn(), durable: p.durable}, nil
}

// conn implements driver.Conn. It holds a pooled connection until Close or Kill.
type conn struct {
	c       *pgxpool.Conn
	use     *admission.Statement
	native  *pgx.Conn
	lent    *lentConn // replaces c if handlers receive a *sql.Tx
	durable bool      // its commits must be confirmed by a synchronous standby

	mu     sync.Mutex // guards the fields below
	killed bool
	closed bool
}

func (c *conn) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	return affected(c.native.Exec(ctx, sql, args...))
}

func (c *conn) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return rowsOf(c.native.Query(ctx, sql, args...))
}

func (c *conn) Batch(ctx context.Context, steps []driver.Step) error {
	if first := plannerSteps(ctx, c.native, steps); len(first) > 0 {
		return transact(ctx, c.native, first, steps, nil)
	}
	return pipeline(ctx, c.native, steps)
}

func (c *conn) Begin(ctx context.Context, first ...driver.Step) (driver.Tx, error) {
	setInHandler(c.native, true)
	first = slices.Concat(lockSteps(ctx), plannerSteps(ctx, c.native, first), first)
	var b pgx.Batch
	b.BeginTx(pgx.TxOptions{BeginQuery: begin})
	queueSteps(&b, first)
	results := c.native.SendBatch(ctx, &b)
	_, err := results.Exec()
	if err == nil {
		err = readResults(results, first, 0)
	}
	closed := results.Close()
	if err == nil {
		err = closed
	}
	if err != nil {
		return nil, errors.Join(err, rollbackAfter(c.native, err))
	}
	return &tx{c: c, native: results.Tx()}, nil
}

func (c *conn) Transact(ctx context.Context, steps, after []driver.Step) error {
	if len(steps) > 0 {
		return transact(ctx, c.native, plannerSteps(ctx, c.native, steps), steps, after)
	}
	if err := pipeline(ctx, c.native, after); err != nil {
		return &driver.AfterError{Err: err}
	}
	return nil
}

// Name implements driver.Conn. It is empty, because the claim returns the transaction id.
func (c *conn) Name() string { return "" }

func (c *conn) Ping(ctx context.Context) error { return c.native.Ping(ctx) }

// Cancel implements driver.Conn.
func (c *conn) Cancel(ctx context.Context) { cancelQuery(ctx, c.native) }

// cancelQuery asks the server to cancel the running statement. If the request is lost, the
// statement's own context ends it later.
func cancelQuery(ctx context.Context, c *pgx.Conn) { _ = c.PgConn().CancelRequest(ctx) }

// Kill closes the socket, which is safe from any goroutine at any time. The server then rolls back
// and releases its locks. The connection leaves the pool immediately, so that closing the pool does
// not wait for a handler that still holds it.
func (c *conn) Kill() {
	c.mu.Lock()
	over := c.killed || c.closed
	c.killed = c.killed || !over
	if !over && c.lent == nil {
		c.c.Hijack()
		c.use.End(false)
	}
	c.mu.Unlock()
	if over {
		return
	}
	c.closeSocket()
	if c.lent != nil {
		go c.reclaim() // a handler that still uses it gets errors from now on
	}
}

func (c *conn) closeSocket() { _ = c.native.PgConn().Conn().Close() }

func (c *conn) Close() error {
	defer c.use.End(false)
	c.mu.Lock()
	if !c.closed && !c.killed { // otherwise the connection is no longer its own
		setInHandler(c.native, false)
	}
	c.closed = true
	killed := c.killed
	c.mu.Unlock()
	switch {
	case c.lent != nil:
		c.reclaim()
		c.lent.release(killed)
	case killed:
		closeConn(c.native)
	default:
		c.c.Release() // the pool closes it if a transaction is still open
	}
	return nil
}

// closeConn closes a connection, waiting at most one second.
func closeConn(c *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = c.Close(ctx)
}

// rollbackAfter rolls back the transaction that a failed batch may have left open. If the server is
// read-only, it closes the connection instead, because a new one may reach the primary.
func rollbackAfter(c *pgx.Conn, cause error) error {
	if isReadOnly(cause) {
		closeConn(c)
		return nil
	}
	if c.IsClosed() || c.PgConn().TxStatus() == 'I' {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if _, err := c.Exec(ctx, "ROLLBACK"); err != nil {
		closeConn(c)
		return fmt.Errorf("rolling back: %w", err)
	}
	return nil
}
