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

// This file is the engine's view of pgx. What goes together is sent together: a
// transaction of several statements is one round trip, its begin and its commit included.

const (
	begin  = "BEGIN ISOLATION LEVEL READ COMMITTED"
	commit = "COMMIT"
)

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
	p       *pgxpool.Pool
	durable bool // commits of Batch wait for the disk
}

func (p *pool) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	return affected(p.p.Exec(ctx, sql, args...))
}

func (p *pool) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	return rowsOf(p.p.Query(ctx, sql, args...))
}

func (p *pool) Batch(ctx context.Context, steps []engine.Step) error {
	c, err := p.p.Acquire(ctx)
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
		if err := together(ctx, native, steps); err != nil {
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
	c, err := p.p.Acquire(ctx)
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

// tx implements engine.Tx.
type tx struct {
	c       *conn
	native  pgx.Tx
	shared  bool // with a handler
	handled bool // nothing of ours was sent since
}

// errTxEnded says that a handler has ended its transaction in a way of its own.
var errTxEnded = errors.New("the transaction was ended by a statement of the handler's")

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

var errNotYours = errors.New("postgres: the outcome of a handler commits or rolls back its transaction: return settle.Ack() to commit")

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

// together sends steps at once, behind those of head, and reads what comes back.
func together(ctx context.Context, q querier, steps []engine.Step, head ...engine.Step) error {
	if len(steps) == 0 {
		return nil
	}
	var b pgx.Batch
	queue(&b, head)
	queue(&b, steps)
	results := q.SendBatch(ctx, &b)
	err := read(results, head, -len(head))
	if err == nil {
		err = read(results, steps, 0)
	}
	if closed := results.Close(); err == nil {
		err = closed
	}
	return err
}

// transact is a transaction of its own in one round trip: begin, steps, commit, and what comes after.
func transact(ctx context.Context, c *pgx.Conn, first, steps, after []engine.Step) error {
	head := make([]engine.Step, 0, 1+len(first))
	head = append(append(head, engine.Step{SQL: begin}), first...)
	return finish(ctx, c, head, steps, after)
}

// finish runs steps, commits, and runs what comes after, in one round trip. No transaction is open afterwards.
func finish(ctx context.Context, c *pgx.Conn, head, steps, after []engine.Step) error {
	committed, err := attempt(ctx, c, head, steps, after)
	switch {
	case err == nil, committed && len(after) == 0: // what broke after the commit, the next call finds
		return nil
	case committed:
		return &engine.AfterError{Err: err}
	default:
		return errors.Join(commitError(err), tidy(c, err))
	}
}

// attempt is finish without an end to what a step that fails leaves open.
func attempt(ctx context.Context, c *pgx.Conn, head, steps, after []engine.Step) (committed bool, err error) {
	var b pgx.Batch
	queue(&b, head)
	queue(&b, steps)
	b.Queue(commit)
	queue(&b, after)
	results := c.SendBatch(ctx, &b)
	err = read(results, head, -len(head))
	if err == nil {
		err = read(results, steps, 0)
	}
	if err == nil {
		var tag pgconn.CommandTag
		if tag, err = results.Exec(); err == nil && tag.String() == "ROLLBACK" {
			err = pgx.ErrTxCommitRollback
		}
		committed = err == nil
	}
	if err == nil {
		err = read(results, after, 0)
	}
	if closed := results.Close(); err == nil {
		err = closed
	}
	return committed, err
}

// commitError is what is known of a commit that was sent with others and ended with err.
func commitError(err error) error {
	var refused *pgconn.PgError // the class 57 is about servers that stop, which may be after the commit
	switch {
	case errors.Is(err, pgx.ErrTxCommitRollback), pgconn.SafeToRetry(err):
		return err
	case errors.As(err, &refused) && (refused.Code == cancelled || refused.Code[:2] != "57" && refused.Code[:2] != "08"):
		return err // the server says so itself
	default:
		return engine.Unsure(err)
	}
}

func queue(b *pgx.Batch, steps []engine.Step) {
	for i := range steps {
		b.Queue(steps[i].SQL, steps[i].Args...)
	}
}

// read takes the results of steps. base is added to the index of the one that fails.
func read(results pgx.BatchResults, steps []engine.Step, base int) error {
	for i := range steps {
		if err := readStep(results, &steps[i]); err != nil {
			return &engine.StepError{Index: max(base+i, 0), Err: err}
		}
	}
	return nil
}

func readStep(results pgx.BatchResults, s *engine.Step) error {
	if s.Rows == nil {
		tag, err := results.Exec()
		if err == nil && s.Touched != nil {
			s.Touched(tag.RowsAffected())
		}
		return err
	}
	r, err := results.Query()
	if err != nil {
		return err
	}
	err = s.Rows(rows{r})
	r.Close()
	if failed := r.Err(); failed != nil {
		return failed
	}
	if err != nil {
		return fmt.Errorf("reading the result: %w", err)
	}
	if s.Touched != nil {
		s.Touched(r.CommandTag().RowsAffected())
	}
	return nil
}

var (
	_ engine.DB   = (*pool)(nil)
	_ engine.Conn = (*conn)(nil)
	_ engine.Tx   = (*tx)(nil)
)
