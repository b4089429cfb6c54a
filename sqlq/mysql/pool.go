package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is the engine's view of database/sql on MySQL. What goes together is sent
// as one text if the connection takes that, and statement by statement if not.

// pool implements engine.DB.
type pool struct {
	db     *sql.DB
	multi  bool // its connections take several statements in one text
	shared bool // the transactions of its connections go to handlers
	killer *killer
	theirs connFacts // of connections that are not ours

	failover   *failover
	wrapped    bool     // db is the caller's
	overridden []string // warnings about DSN settings that Open replaced
}

const (
	commit = "COMMIT"
	// A session of a pool of our own is at READ COMMITTED anyway; this costs nothing beside it.
	level = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
	start = "START TRANSACTION"
)

// querier is what pools, connections and transactions have in common.
type querier interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

func (p *pool) Exec(ctx context.Context, text string, args ...any) (int64, error) {
	n, err := exec(ctx, p.db, p.multi, text, args)
	p.failover.observe(err)
	return n, err
}

func (p *pool) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	return query(ctx, p.db, p.multi, text, args)
}

// Batch implements engine.DB. If a statement fails that is one of several sent as one, it
// finds out which by sending them one by one.
func (p *pool) Batch(ctx context.Context, steps []engine.Step) error {
	c, err := p.take(ctx)
	if err != nil {
		return err
	}
	err = c.Transact(ctx, steps, nil)
	if c.multi && len(steps) > 1 && (dialect{}).refuses(err) {
		c.multi = false
		err = c.Transact(ctx, steps, nil)
	}
	return errors.Join(err, c.Close())
}

func (p *pool) Conn(ctx context.Context) (engine.Conn, error) { return p.take(ctx) }

func (p *pool) take(ctx context.Context) (*conn, error) {
	c := &conn{of: p, multi: p.multi}
	return c, c.connect(ctx)
}

// conn implements engine.Conn.
type conn struct {
	of   *pool
	c    *sql.Conn
	link *link // nil: of a pool of the caller's
	facts
	multi bool
	used  bool         // the server has answered on it
	bad   atomic.Bool  // it must not go back to the pool
	stale atomic.Bool  // nor this one, which can still be used
	busy  atomic.Int32 // calls under way
	lent  atomic.Bool  // a handler has its transaction

	shared atomic.Pointer[sharedTx] // nil: none is open
}

// connect takes a connection out of the pool, which may be one that the server has ended.
func (c *conn) connect(ctx context.Context) error {
	native, err := c.of.db.Conn(ctx)
	if err != nil {
		return &connectError{err}
	}
	c.c, c.link, c.facts = native, nil, facts{}
	return native.Raw(func(dc any) error {
		switch dc := dc.(type) {
		case *link:
			c.link = dc
		case *lentLink:
			c.link = dc.link
		default:
			c.facts = c.of.theirs.of(ctx, dc)
			return nil
		}
		c.facts = c.link.facts
		return nil
	})
}

// sender is what sends statements. The driver looks how long they are on our own connections; on the caller's it may let go what has the server
// close the connection, which would look like an outage.
func (c *conn) sender() querier {
	if c.link != nil || c.most == 0 {
		return c.c
	}
	return measured{c.c, c.most}
}

// measured sends no statement that is longer than the server takes.
type measured struct {
	to   querier
	most int64
}

func (m measured) fits(text string) error {
	if int64(len(text)) > m.most-2 { // as the driver has it: a byte goes before the text
		return mysqldriver.ErrPktTooLarge
	}
	return nil
}

func (m measured) ExecContext(ctx context.Context, text string, args ...any) (sql.Result, error) {
	if err := m.fits(text); err != nil {
		return nil, err
	}
	return m.to.ExecContext(ctx, text, args...)
}

func (m measured) QueryContext(ctx context.Context, text string, args ...any) (*sql.Rows, error) {
	if err := m.fits(text); err != nil {
		return nil, err
	}
	return m.to.QueryContext(ctx, text, args...)
}

// retire keeps a read-only connection out of the pool: the primary may be elsewhere by now.
func (c *conn) retire() {
	c.stale.Store(true)
	c.of.failover.reset()
}

// call does something on the connection. One that has ended while it lay in the pool, which
// shows before anything is sent, is replaced by another; not so if a part was done already.
func (c *conn) call(ctx context.Context, do func() error) error {
	c.busy.Add(1)
	defer c.busy.Add(-1)
	maxStale := 0 // how many more connections may have ended in the pool
	for stale := 0; ; stale++ {
		err := do()
		if err == nil {
			c.used = true
			return nil
		}
		var refused *mysqldriver.MySQLError
		if errors.As(err, &refused) {
			c.used = true
			if isReadOnly(err) {
				c.retire()
			}
			return err
		}
		if errors.Is(err, mysqldriver.ErrPktTooLarge) { // it was not sent, and the connection is as it was
			return err
		}
		var at *engine.StepError
		begun := errors.As(err, &at) && at.Index > 0
		if stale == 0 { // with rejectReadOnly, new connections to a read-only server fail the same way
			maxStale = c.of.db.Stats().OpenConnections + 1
		}
		if c.used || begun || stale == maxStale || !errors.Is(err, driver.ErrBadConn) {
			c.bad.Store(true)
			if ctx.Err() != nil && c.id != 0 { // the server would go on with the statement, and what comes next meet its locks
				c.of.killer.end(c.facts)
			}
			return err
		}
		_ = c.c.Close()
		if err := c.connect(ctx); err != nil {
			c.bad.Store(true)
			return err
		}
	}
}

func (c *conn) Exec(ctx context.Context, text string, args ...any) (n int64, err error) {
	err = c.call(ctx, func() error {
		n, err = exec(ctx, c.sender(), c.multi, text, args)
		return err
	})
	return n, err
}

func (c *conn) Query(ctx context.Context, text string, args ...any) (found engine.Rows, err error) {
	err = c.call(ctx, func() error {
		found, err = query(ctx, c.sender(), c.multi, text, args)
		return err
	})
	return found, err
}

func (c *conn) Batch(ctx context.Context, steps []engine.Step) error { return c.send(ctx, nil, steps) }

// send runs the statements of head, and then steps.
func (c *conn) send(ctx context.Context, head []string, steps []engine.Step) error {
	return c.call(ctx, func() error {
		if c.multi {
			return c.until(ctx, func(ctx context.Context) error { return c.together(ctx, head, steps) })
		}
		return sequence(ctx, c.sender(), head, steps)
	})
}

// until closes the connection if ctx ends before do has. The driver would do the same; but it and database/sql wake a goroutine each, before and
// after every statement whose context can end.
func (c *conn) until(ctx context.Context, do func(context.Context) error) error {
	if c.link == nil || c.link.wire == nil || c.of.shared || ctx.Err() != nil {
		return do(ctx)
	}
	wire := c.link.wire
	stop := context.AfterFunc(ctx, func() { _ = wire.Close() })
	err := do(context.WithoutCancel(ctx))
	if stop() {
		return err
	}
	c.bad.Store(true)
	var at *engine.StepError
	if errors.As(err, &at) && number(err) == 0 { // the driver knows only that the connection broke
		at.Err = ctx.Err()
	}
	return err
}

// begin are the statements that begin a transaction.
func (c *conn) begin() []string {
	if c.link != nil && !c.of.shared {
		return []string{start}
	}
	return []string{level, start}
}

func (c *conn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	if c.of.shared {
		return c.beginShared(ctx, first)
	}
	if err := c.send(ctx, c.begin(), first); err != nil {
		return nil, errors.Join(err, c.rollback(ctx))
	}
	return &tx{c}, nil
}

func (c *conn) Transact(ctx context.Context, steps, after []engine.Step) error {
	if len(steps) == 0 {
		if err := c.Batch(ctx, after); err != nil {
			return &engine.AfterError{Err: err}
		}
		return nil
	}
	return c.finish(ctx, c.begin(), steps, after)
}

// finish runs steps, commits, and runs what comes after.
func (c *conn) finish(ctx context.Context, head []string, steps, after []engine.Step) error {
	committed := false
	all := append(append(make([]engine.Step, 0, len(steps)+len(after)+2), steps...), engine.Step{SQL: commit})
	if len(after) > 0 { // this tells an error before the commit from one behind it
		all = append(all, engine.Step{SQL: "SELECT 1", Rows: func(engine.Rows) error {
			committed = true
			return nil
		}})
		all = append(all, after...)
	}
	err := c.send(ctx, head, all)
	var at *engine.StepError
	switch {
	case err == nil:
		return nil
	case committed, errors.As(err, &at) && at.Index > len(steps):
		return &engine.AfterError{Err: err}
	}
	why := commitError(err)
	if c.open(ctx, why) { // it was not the commit
		why = err
	}
	return errors.Join(why, c.rollback(ctx))
}

// open reports whether there is a transaction still, after an error that leaves that open. A server that is asked to set
// the level of the next one refuses it then.
func (c *conn) open(ctx context.Context, err error) bool {
	if !engine.IsUnsure(err) || number(err) == 0 || c.bad.Load() {
		return false
	}
	_, err = c.Exec(ctx, level)
	return number(err) == erInTransaction
}

// commitError is what is known of a commit that was sent with others and ended with err.
func commitError(err error) error {
	switch n := number(err); {
	case n == 0:
		if errors.Is(err, driver.ErrBadConn) || errors.Is(err, errNotSent) || errors.Is(err, mysqldriver.ErrPktTooLarge) {
			return err // nothing was sent
		}
		return engine.Unsure(err)
	case n == erServerShutdown, n == erQueryInterrupted, n == erConnectionKilled, n == erErrorDuringCommit, ofProxy(n):
		return engine.Unsure(err) // it may be about what came behind the commit
	}
	return err // the server says so itself
}

// rollback ends a transaction that may be open. A connection on which that fails is of no use.
func (c *conn) rollback(ctx context.Context) error {
	if c.bad.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackPatience)
	defer cancel()
	if _, err := c.Exec(ctx, "ROLLBACK"); err != nil {
		c.bad.Store(true)
		return fmt.Errorf("rolling back: %w", err)
	}
	return nil
}

// Name implements engine.Conn.
func (c *conn) Name() string {
	if c.id == 0 {
		return ""
	}
	return strconv.FormatInt(c.id, 10)
}

func (c *conn) Ping(ctx context.Context) error {
	return c.call(ctx, func() error { return c.c.PingContext(ctx) })
}

// Cancel implements engine.Conn.
func (c *conn) Cancel(ctx context.Context) {
	_ = c.of.killer.killQuery(ctx, c.facts) // if that fails, the call's own context ends it later
}

// Kill implements engine.Conn.
func (c *conn) Kill() {
	c.bad.Store(true)
	c.sever()
}

// sever ends the connection. A statement that runs is ended by the server: closing the
// connection alone would leave it at work, with its locks.
func (c *conn) sever() {
	if c.id != 0 && (c.lent.Load() || c.busy.Load() > 0) {
		c.of.killer.kill(c.facts)
	}
	if c.link != nil && c.link.wire != nil {
		_ = c.link.wire.Close()
	}
}

func (c *conn) Close() error {
	if t := c.shared.Load(); t != nil { // database/sql would wait for its end, also on a connection that was killed
		_ = t.Rollback(context.Background())
	}
	if c.bad.Load() || c.stale.Load() {
		discard(c.c)
	}
	if err := c.c.Close(); err != nil && !errors.Is(err, sql.ErrConnDone) && !c.bad.Load() && !c.stale.Load() {
		return err
	}
	return nil
}

// tx implements engine.Tx.
type tx struct{ c *conn }

func (t *tx) Exec(ctx context.Context, text string, args ...any) (int64, error) {
	return t.c.Exec(ctx, text, args...)
}

func (t *tx) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	return t.c.Query(ctx, text, args...)
}

func (t *tx) Batch(ctx context.Context, steps []engine.Step) error { return t.c.Batch(ctx, steps) }

func (t *tx) Commit(ctx context.Context, last, after []engine.Step) error {
	return t.c.finish(ctx, nil, last, after)
}

// CommitOr implements engine.Tx. If the transaction is over, so is the savepoint.
func (t *tx) CommitOr(ctx context.Context, last []engine.Step, back string) (open bool, err error) {
	all := append(slices.Clip(last), engine.Step{SQL: commit})
	if err = t.c.send(ctx, nil, all); err == nil {
		return false, nil
	}
	if number(err) != 0 && !t.c.bad.Load() {
		if _, gone := t.c.Exec(ctx, back); gone == nil {
			return true, err
		}
	}
	return false, errors.Join(commitError(err), t.c.rollback(ctx))
}

// Spoiled implements engine.Tx: a statement that fails is undone by itself.
func (t *tx) Spoiled() bool { return false }

func (t *tx) Rollback(ctx context.Context) error { return t.c.rollback(ctx) }

func (t *tx) Native() any { return nil }

var (
	_ engine.DB   = (*pool)(nil)
	_ engine.Conn = (*conn)(nil)
	_ engine.Tx   = (*tx)(nil)
)
