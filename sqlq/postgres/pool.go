package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the engine's view of pgx: the pool and its connections.

// rows is pgx.Rows as sqlq reads them.
type rows struct{ pgx.Rows }

func (r rows) Close() error {
	r.Rows.Close()
	return r.Rows.Err()
}

func affected(tag pgconn.CommandTag, err error) (int64, error) { return tag.RowsAffected(), err }

func rowsOf(r pgx.Rows, err error) (engine.Rows, error) {
	if err != nil {
		return nil, err
	}
	return rows{r}, nil
}

// querier is what pools, connections and transactions of pgx have in common.
type querier interface {
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
}

// pool implements engine.DB.
type pool struct {
	p        *pgxpool.Pool
	durable  bool // commits of Batch wait for the disk
	failover *failover
}

func (p *pool) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	c, err := p.p.Acquire(ctx)
	if err == nil {
		p.failover.inspect(c.Conn())
	}
	return c, err
}

func (p *pool) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	tag, err := p.p.Exec(ctx, sql, args...)
	p.failover.observe(err)
	return affected(tag, err)
}

func (p *pool) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	found, err := p.p.Query(ctx, sql, args...)
	if err == nil {
		p.failover.inspect(found.Conn())
	}
	return rowsOf(found, err)
}

func (p *pool) Batch(ctx context.Context, steps []engine.Step) error {
	c, err := p.acquire(ctx)
	if err != nil {
		return err
	}
	defer c.Release()
	native := c.Conn()
	defer engine.Connected(ctx, func(ctx context.Context) { stop(ctx, native) })()
	delete(native.PgConn().CustomData(), aloneKey)
	if err := p.batch(ctx, native, steps); err != nil || !p.durable {
		return err
	}
	return standsAlone(native)
}

func (p *pool) batch(ctx context.Context, native *pgx.Conn, steps []engine.Step) error {
	if durable, fixed := native.PgConn().CustomData()[fixedKey].(bool); fixed && (durable || !p.durable) {
		var err error
		if p.durable && len(steps) == 1 {
			err = autocommit(ctx, native, &steps[0])
		} else {
			err = together(ctx, native, steps)
		}
		if err != nil {
			return errors.Join(commitError(err), tidy(native, err))
		}
		return nil
	}
	first := steadied(native, steps)
	if p.durable {
		first = append(first, durable...)
	}
	return transact(ctx, native, first, steps, nil)
}

func (p *pool) Conn(ctx context.Context) (engine.Conn, error) {
	c, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	return &conn{c: c, native: c.Conn()}, nil
}

// conn implements engine.Conn.
type conn struct {
	c      *pgxpool.Conn
	native *pgx.Conn
	lent   *lent // instead of c, if handlers get its transactions as *sql.Tx

	mu     sync.Mutex // guards what follows
	killed bool
	closed bool
}

func (c *conn) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	return affected(c.native.Exec(ctx, sql, args...))
}

func (c *conn) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	return rowsOf(c.native.Query(ctx, sql, args...))
}

func (c *conn) Batch(ctx context.Context, steps []engine.Step) error {
	if first := steadied(c.native, steps); len(first) > 0 {
		return transact(ctx, c.native, first, steps, nil)
	}
	return together(ctx, c.native, steps)
}

func (c *conn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	first = append(steadied(c.native, first), first...)
	var b pgx.Batch
	b.BeginTx(pgx.TxOptions{BeginQuery: begin})
	queue(&b, first)
	results := c.native.SendBatch(ctx, &b)
	_, err := results.Exec()
	if err == nil {
		err = read(results, first, 0)
	}
	if closed := results.Close(); err == nil {
		err = closed
	}
	if err != nil {
		return nil, errors.Join(err, tidy(c.native, err))
	}
	return &tx{c: c, native: results.Tx()}, nil
}

func (c *conn) Transact(ctx context.Context, steps, after []engine.Step) error {
	if len(steps) > 0 {
		return transact(ctx, c.native, steadied(c.native, steps), steps, after)
	}
	if err := together(ctx, c.native, after); err != nil {
		return &engine.AfterError{Err: err}
	}
	return nil
}

// Name implements engine.Conn: the claim itself tells the name of its transaction.
func (c *conn) Name() string { return "" }

func (c *conn) Ping(ctx context.Context) error { return c.native.Ping(ctx) }

// Cancel implements engine.Conn.
func (c *conn) Cancel(ctx context.Context) { stop(ctx, c.native) }

// stop asks the server to end what runs on a connection. If that does not reach it, the call's own context ends it later.
func stop(ctx context.Context, c *pgx.Conn) { _ = c.PgConn().CancelRequest(ctx) }

// Kill closes the network connection under pgx, which anybody may do at any
// time. The server rolls back and lets go of locks when it sees that. The pool is rid of the
// connection at once, so that its Close does not wait for a handler that still has it.
func (c *conn) Kill() {
	c.mu.Lock()
	over := c.killed || c.closed
	c.killed = c.killed || !over
	if !over && c.lent == nil {
		c.c.Hijack()
	}
	c.mu.Unlock()
	if over {
		return
	}
	c.cut()
	if c.lent != nil {
		go c.takeBack() // a handler that still has it gets errors from now on
	}
}

// cut closes the network connection.
func (c *conn) cut() { _ = c.native.PgConn().Conn().Close() }

func (c *conn) Close() error {
	c.mu.Lock()
	c.closed = true
	killed := c.killed
	c.mu.Unlock()
	switch {
	case c.lent != nil:
		c.takeBack()
		c.lent.release(killed)
	case killed:
		end(c.native)
	default:
		c.c.Release() // which ends it if a transaction is still open
	}
	return nil
}

// end closes a connection for good.
func end(c *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = c.Close(ctx)
}

// tidy ends the transaction that a failed batch may have left open. A connection to a server
// that takes no writes any more is ended: another may lead to the one that does.
func tidy(c *pgx.Conn, why error) error {
	if movedOn(why) {
		end(c)
		return nil
	}
	if c.IsClosed() || c.PgConn().TxStatus() == 'I' {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if _, err := c.Exec(ctx, "ROLLBACK"); err != nil {
		end(c)
		return fmt.Errorf("rolling back: %w", err)
	}
	return nil
}
