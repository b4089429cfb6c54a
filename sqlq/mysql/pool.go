package mysql

import (
	"cmp"
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file adapts database/sql to the engine's DB, Conn and Tx. A batch is sent as one text if the
// connection allows multiple statements, and otherwise one statement at a time.

// pool implements driver.DB. A DB has two for its lifetime: one for consumers and publishers, and one
// for handlers' transactions.
type pool struct {
	db          *sql.DB
	multi       bool // its connections accept several statements in one text
	binds       bool // another package wraps the driver; see [sender]
	forHandlers bool // its transactions are passed to handlers
	line        *admission.Line
	share       *poolShare // may be nil
	killer      *killer
	sessions    sessionCache // of a wrapped pool's connections

	owner      *engine.Database
	failover   *failover
	wrapped    bool     // db is the caller's
	overridden []string // warnings about DSN settings that Open replaced
}

const (
	commit = "COMMIT"
	// The consumers' pool of Open is already at READ COMMITTED, so conn.begin omits this there.
	setIsolation = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
	start        = "START TRANSACTION"
)

// Line returns the line in which the pool's statements wait.
func (p *pool) Line() *admission.Line { return p.line }

// isShared reports whether the application also uses the pool.
func (p *pool) isShared() bool { return p.wrapped || p.forHandlers }

// begin waits for the slot of a statement for which database/sql takes the connection.
func (p *pool) begin(ctx context.Context) (*admission.Statement, error) {
	use, err := p.line.Begin(ctx)
	use.Connected()
	return use, err
}

func (p *pool) Exec(ctx context.Context, text string, args ...any) (n int64, err error) {
	if p.isShared() {
		c, err := p.take(ctx)
		if err != nil {
			return 0, err
		}
		if n, err = c.Exec(ctx, text, args...); err == nil && c.noAutocommit {
			_, err = c.Exec(ctx, commit)
		}
		return n, errors.Join(err, c.close(err == nil))
	}
	use, err := p.begin(ctx)
	if err != nil {
		return 0, err
	}
	defer p.failover.checkIfTimedOut(ctx)
	n, err = sender{querier: p.db, multi: p.multi}.exec(ctx, text, args)
	use.End(err == nil)
	p.failover.observe(err)
	return n, err
}

func (p *pool) Query(ctx context.Context, text string, args ...any) (driver.Rows, error) {
	if p.isShared() {
		c, err := p.take(ctx)
		if err != nil {
			return nil, err
		}
		found, err := c.Query(ctx, text, args...)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		return &pooledRows{namedRows: found.(namedRows), conn: c}, nil
	}
	use, err := p.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer p.failover.checkIfTimedOut(ctx)
	found, err := sender{querier: p.db, multi: p.multi}.query(ctx, text, args)
	if err != nil {
		use.End(false)
		return nil, err
	}
	return &pooledRows{namedRows: found.(namedRows), use: use}, nil
}

// namedRows is a result that has the names of its columns.
type namedRows interface {
	driver.Rows
	Columns() ([]string, error)
}

// pooledRows holds a connection, or only its slot in the line, until the first Close.
type pooledRows struct {
	namedRows
	conn *conn
	use  *admission.Statement
}

func (r *pooledRows) Close() error {
	err := r.namedRows.Close()
	succeeded := err == nil && r.Err() == nil
	r.use.End(succeeded)
	if c := r.conn; c != nil {
		r.conn = nil
		return errors.Join(err, c.close(succeeded))
	}
	return err
}

// Batch implements driver.DB. If a row is rejected in a multi-statement text, it sends the steps
// again one by one to find the step that failed.
func (p *pool) Batch(ctx context.Context, steps []driver.Step) error {
	c, err := p.take(ctx)
	if err != nil {
		return err
	}
	if len(steps) > 0 {
		err = c.transactLimited(ctx, steps)
	}
	if c.multi && len(steps) > 1 && (dialect{}).rejectsRow(err) {
		c.multi = false
		group := &fallback.Group{
			DB: p.owner, Operation: "send statements", Size: len(steps), Err: err,
			Logger: logs.For(ctx, cmp.Or(logs.Of(ctx), p.owner.Logger)),
			// The statements are the same, so after these errors the rows or their locks have changed.
			Routine: dialect{}.AboutRow(err) || dialect{}.Taken(err),
		}
		group.Repeat(func() bool {
			err = c.transactLimited(ctx, steps)
			return err == nil
		})
	}
	return errors.Join(err, c.close(err == nil))
}

func (p *pool) Conn(ctx context.Context) (driver.Conn, error) { return p.take(ctx) }

func (p *pool) take(ctx context.Context) (*conn, error) {
	use, err := p.line.Begin(ctx)
	if err != nil {
		return nil, &connectError{err}
	}
	c := &conn{pool: p, use: use, multi: p.multi}
	if err := c.connect(ctx); err != nil {
		use.End(false)
		return nil, err
	}
	use.Connected()
	return c, nil
}

// conn implements driver.Conn. It holds a connection of its pool until Close. The fields that other
// goroutines use, as in Kill, are atomic.
type conn struct {
	pool       *pool
	use        *admission.Statement
	c          *sql.Conn
	driverConn *driverConn // nil in a wrapped pool
	sessionInfo
	multi        bool
	used         bool         // the server has answered on it
	limited      bool         // its idle timeouts may be lowered; it must not return to the pool
	checked      bool         // see [conn.checkSession]
	inAppTx      bool         // the application has a transaction open on it
	noAutocommit bool         // each query begins a transaction, whose snapshot hides later changes until it ends
	bad          atomic.Bool  // broken; it must not return to the pool
	retired      atomic.Bool  // read-only; still usable, but it must not return to the pool
	busy         atomic.Int32 // calls in progress
	inHandler    atomic.Bool  // a handler is using its transaction

	handlerTx atomic.Pointer[handlerTx] // nil if none is open
}

// connect takes a connection from the pool. The server may already have closed it.
func (c *conn) connect(ctx context.Context) error {
	native, err := c.pool.db.Conn(ctx)
	if err != nil {
		return &connectError{err}
	}
	c.c = native
	c.driverConn = nil
	c.sessionInfo = sessionInfo{}
	c.checked = false
	c.noAutocommit = false
	return native.Raw(func(dc any) error {
		switch dc := dc.(type) {
		case *driverConn:
			c.driverConn = dc
		case *cancelConn:
			c.driverConn = dc.driverConn
		default:
			c.sessionInfo = c.pool.sessions.get(ctx, dc)
			return nil
		}
		c.sessionInfo = c.driverConn.sessionInfo
		return nil
	})
}

func (c *conn) sender() sender {
	return sender{querier: c.c, multi: c.multi, binds: c.pool.binds, maxPacket: c.maxPacket}
}

// retire keeps a read-only connection out of the pool, because the primary may have changed.
func (c *conn) retire() {
	c.retired.Store(true)
	c.pool.failover.reset()
}

// call runs do on the connection. If the connection turns out to have been closed while it was idle
// in the pool, call takes another and retries. It never retries once a step has run.
func (c *conn) call(ctx context.Context, do func() error) error {
	c.busy.Add(1)
	defer c.busy.Add(-1)
	maxStale := 0 // how many closed connections the pool may hold
	for stale := 0; ; stale++ {
		err := c.checkSession(ctx)
		if err == nil {
			err = do()
		}
		if err == nil {
			c.used = true
			return nil
		}
		if _, ok := errors.AsType[*mysqldriver.MySQLError](err); ok {
			c.used = true
			if isReadOnly(err) {
				c.retire()
			}
			return err
		}
		if errors.Is(err, mysqldriver.ErrPktTooLarge) || c.inAppTx { // nothing was sent, and the connection is intact
			return err
		}
		var at *driver.StepError
		begun := errors.As(err, &at) && at.Index > 0
		if stale == 0 { // with rejectReadOnly, new connections to a read-only server fail the same way
			maxStale = c.pool.db.Stats().OpenConnections + 1
		}
		if c.used || begun || stale == maxStale || !errors.Is(err, sqldriver.ErrBadConn) {
			c.bad.Store(true)
			if ctx.Err() != nil && c.id != 0 { // or the statement would keep running and keep its locks
				if !c.pool.forHandlers { // on a full pool, the KILL needs this connection's place
					discard(c.c)
				}
				c.pool.killer.killAndWait(c.sessionInfo)
			}
			c.pool.failover.checkIfTimedOut(ctx)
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
		n, err = c.sender().exec(ctx, text, args)
		return err
	})
	return n, err
}

func (c *conn) Query(ctx context.Context, text string, args ...any) (found driver.Rows, err error) {
	err = c.call(ctx, func() error {
		found, err = c.sender().query(ctx, text, args)
		return err
	})
	return found, err
}

func (c *conn) Batch(ctx context.Context, steps []driver.Step) error { return c.send(ctx, nil, steps) }

// send runs the statements of head, and then steps.
func (c *conn) send(ctx context.Context, head []string, steps []driver.Step) error {
	return c.call(ctx, func() error {
		head := head
		if len(head) > 0 && c.noAutocommit { // an earlier query on c has begun a transaction
			head = append([]string{commit}, head...)
		}
		if c.multi {
			return c.closeOnCancel(ctx, func(ctx context.Context) error { return c.sendChunks(ctx, c.withLockTimeout(ctx, head), steps) })
		}
		if err := runEach(ctx, c.sender(), head, nil); err != nil {
			return c.explainBegin(err)
		}
		return runEach(ctx, c.sender(), nil, steps)
	})
}

// closeOnCancel runs do, and closes the socket if ctx ends first. The driver would do the same, but
// it and database/sql each wake a goroutine before and after every statement with a cancellable
// context.
func (c *conn) closeOnCancel(ctx context.Context, do func(context.Context) error) error {
	if c.driverConn == nil || c.driverConn.socket == nil || c.pool.forHandlers || ctx.Err() != nil {
		return do(ctx)
	}
	wire := c.driverConn.socket
	stop := context.AfterFunc(ctx, func() { _ = wire.Close() })
	err := do(context.WithoutCancel(ctx))
	if stop() {
		return err
	}
	c.bad.Store(true)
	if at, ok := errors.AsType[*driver.StepError](err); ok && errorNumber(err) == 0 { // the driver knows only that the connection broke
		at.Err = ctx.Err()
	}
	return err
}

// begin returns the statements that start a transaction.
func (c *conn) begin() []string {
	if c.driverConn != nil && !c.pool.forHandlers {
		return []string{start}
	}
	return []string{setIsolation, start}
}

func (c *conn) Begin(ctx context.Context, first ...driver.Step) (driver.Tx, error) {
	if c.pool.forHandlers {
		return c.beginHandlerTx(ctx, first)
	}
	return c.beginWith(ctx, c.begin(), first)
}

// beginWith runs head, which starts a transaction, and then first.
func (c *conn) beginWith(ctx context.Context, head []string, first []driver.Step) (driver.Tx, error) {
	if err := c.send(ctx, head, first); err != nil {
		return nil, errors.Join(err, c.rollback(ctx))
	}
	return &tx{c}, nil
}

func (c *conn) Transact(ctx context.Context, steps, after []driver.Step) error {
	if len(steps) == 0 {
		if err := c.Batch(ctx, after); err != nil {
			return &driver.AfterError{Err: err}
		}
		return nil
	}
	return c.finish(ctx, c.begin(), steps, after)
}

// finish runs head and steps, commits, and then runs after.
func (c *conn) finish(ctx context.Context, head []string, steps, after []driver.Step) error {
	committed := false
	all := append(append(make([]driver.Step, 0, len(steps)+len(after)+3), steps...), driver.Step{SQL: commit})
	if len(after) > 0 { // a marker separates errors before the commit from those after it
		all = append(all, driver.Step{SQL: "SELECT 1", Rows: func(driver.Rows) error {
			committed = true
			return nil
		}})
		all = append(all, after...)
	}
	if c.limited {
		all = append(all, driver.Step{SQL: restoreIdleTimeouts})
	}
	err := c.send(ctx, head, all)
	var at *driver.StepError
	switch {
	case err == nil:
		c.limited = false
		return nil
	case errors.As(err, &at) && at.Index > len(steps) && len(after) == 0: // only the restoring has failed
		return nil
	case committed, at != nil && at.Index > len(steps):
		return &driver.AfterError{Err: err}
	}
	why := commitError(err)
	if c.stillInTx(ctx, why) { // an earlier statement failed
		why = err
	}
	return errors.Join(why, c.rollback(ctx))
}

// stillInTx reports whether the transaction is still open after an error that left its result
// unknown. The server rejects SET TRANSACTION inside a transaction.
func (c *conn) stillInTx(ctx context.Context, err error) bool {
	if !driver.IsUnsure(err) || errorNumber(err) == 0 || c.bad.Load() {
		return false
	}
	_, err = c.Exec(ctx, setIsolation)
	return errorNumber(err) == erInTransaction
}

// commitError classifies the error of a text that included a COMMIT. It marks err as unsure if the
// commit may have succeeded.
func commitError(err error) error {
	switch n := errorNumber(err); {
	case n == 0:
		if errors.Is(err, sqldriver.ErrBadConn) || errors.Is(err, errNotSent) || errors.Is(err, errOpenTx) || errors.Is(err, mysqldriver.ErrPktTooLarge) {
			return err // nothing was sent
		}
		return driver.Unsure(err)
	case n == erServerShutdown, n == erQueryInterrupted, n == erConnectionKilled, n == erErrorDuringCommit, isProxyError(n):
		return driver.Unsure(err) // the error may have come after the commit
	}
	return err // the server reported the failure
}

// rollback ends a transaction that may be open, unless it is the application's. If that fails, the
// connection is discarded.
func (c *conn) rollback(ctx context.Context) error {
	if c.bad.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	if !c.inAppTx {
		if _, err := c.Exec(ctx, "ROLLBACK"); err != nil && !c.inAppTx {
			c.bad.Store(true)
			return fmt.Errorf("rolling back: %w", err)
		}
	}
	if c.limited {
		_, err := c.c.ExecContext(ctx, restoreIdleTimeouts)
		c.limited = err != nil
	}
	return nil
}

func (c *conn) Name() string {
	if c.id == 0 {
		return ""
	}
	return strconv.FormatInt(c.id, 10)
}

func (c *conn) Ping(ctx context.Context) error {
	return c.call(ctx, func() error { return c.c.PingContext(ctx) })
}

func (c *conn) Cancel(ctx context.Context) {
	_ = c.pool.killer.killQuery(ctx, c.sessionInfo) // on failure, the call's context ends it later
}

func (c *conn) Kill() {
	c.bad.Store(true)
	c.abort()
}

// abort ends the connection. If a statement may be running, it also kills the session: closing the
// socket alone would leave the statement running with its locks.
func (c *conn) abort() {
	if c.id != 0 && (c.inHandler.Load() || c.busy.Load() > 0) {
		c.pool.killer.kill(c.sessionInfo)
	}
	if c.driverConn != nil && c.driverConn.socket != nil {
		_ = c.driverConn.socket.Close()
	}
}

func (c *conn) Close() error { return c.close(false) }

// close returns the connection and its slot. succeeded is passed to [admission.Statement.End].
func (c *conn) close(succeeded bool) error {
	defer c.use.End(succeeded)
	if t := c.handlerTx.Load(); t != nil { // database/sql would wait for it, even on a killed connection
		_ = t.Rollback(context.Background())
	}
	if c.noAutocommit {
		_ = c.rollback(context.Background())
	}
	if c.limited {
		c.bad.Store(true)
	}
	if c.bad.Load() || c.retired.Load() {
		discard(c.c)
	}
	if err := c.c.Close(); err != nil && !errors.Is(err, sql.ErrConnDone) && !c.bad.Load() && !c.retired.Load() {
		return err
	}
	return nil
}

// tx implements driver.Tx.
type tx struct{ c *conn }

func (t *tx) Exec(ctx context.Context, text string, args ...any) (int64, error) {
	return t.c.Exec(ctx, text, args...)
}

func (t *tx) Query(ctx context.Context, text string, args ...any) (driver.Rows, error) {
	return t.c.Query(ctx, text, args...)
}

func (t *tx) Batch(ctx context.Context, steps []driver.Step) error { return t.c.Batch(ctx, steps) }

func (t *tx) Commit(ctx context.Context, last, after []driver.Step) error {
	return t.c.finish(ctx, nil, last, after)
}

// CommitOr implements driver.Tx. The transaction is still open if its savepoint exists.
func (t *tx) CommitOr(ctx context.Context, last []driver.Step, back string) (open bool, err error) {
	all := append(slices.Clip(last), driver.Step{SQL: commit})
	if err = t.c.send(ctx, nil, all); err == nil {
		return false, nil
	}
	if errorNumber(err) != 0 && !t.c.bad.Load() {
		if _, gone := t.c.Exec(ctx, back); gone == nil {
			return true, err
		}
	}
	return false, errors.Join(commitError(err), t.c.rollback(ctx))
}

// Spoiled implements driver.Tx. A failed statement does not abort the transaction.
func (t *tx) Spoiled() bool { return false }

func (t *tx) Rollback(ctx context.Context) error { return t.c.rollback(ctx) }

func (t *tx) Native() any { return nil }

var (
	_ driver.DB   = (*pool)(nil)
	_ driver.Conn = (*conn)(nil)
	_ driver.Tx   = (*tx)(nil)
)
