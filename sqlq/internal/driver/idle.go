package driver

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// This file bounds the transactions that settle begins for itself. If a client's host is lost, the
// server would keep its transaction and locks until TCP gives up, which takes hours. So the server is
// told to end such a transaction when it is idle, and a running process never leaves it idle.

// idleLimiter is a [Conn] whose server can end an idle transaction.
type idleLimiter interface {
	// BeginLimited is like Begin, but the server ends the session if it waits longer than idle for a
	// statement of the transaction. A stricter limit stays, and the session's setting is restored afterwards.
	BeginLimited(ctx context.Context, idle time.Duration, first ...Step) (Tx, error)
}

// BeginLimited is like [Conn.Begin], but limits the transaction's idle time if conn supports that. Do
// not use it on a connection that holds a delivery's lock, or give the transaction to a handler.
func BeginLimited(ctx context.Context, conn Conn, idle time.Duration, first ...Step) (Tx, error) {
	if limiter, ok := conn.(idleLimiter); ok {
		return limiter.BeginLimited(ctx, idle, first...)
	}
	return conn.Begin(ctx, first...)
}

// InLimitedTx is like [InTx], but uses [BeginLimited]. work may take any time between two statements,
// for example in publish middleware.
func InLimitedTx(ctx context.Context, db DB, gate *Gate, idle time.Duration, work func(Execer) error) error {
	return withConn(ctx, db, gate, func(conn Conn) error {
		limiter, ok := conn.(idleLimiter)
		if !ok {
			return OnConn(ctx, conn, work)
		}
		tx, err := limiter.BeginLimited(ctx, idle)
		if err != nil {
			return err
		}
		return commitAfter(ctx, tx, func(Execer) error {
			pinged := keepAlive(ctx, tx, idle)
			defer pinged.stop()
			return work(pinged)
		})
	})
}

// InTwoBatches runs a limited transaction in two round trips: the steps of first with its beginning, and those of
// last with its commit. It calls last once the steps of first have their results. Neither function may block.
func InTwoBatches(ctx context.Context, db DB, idle time.Duration, first, last func() []Step) error {
	return withConn(ctx, db, nil, func(conn Conn) error {
		tx, err := BeginLimited(ctx, conn, idle, first()...)
		if err != nil {
			return err
		}
		return tx.Commit(ctx, last(), nil)
	})
}

// pingedTx is a transaction that sends a trivial statement whenever it has been unused for a while.
type pingedTx struct {
	Tx
	turn    chan struct{} // holds a value during a statement or a ping
	used    atomic.Bool   // a statement has ended since the last tick
	results atomic.Int32  // open results, which occupy the connection
	stop    func()        // ends the pings, and waits for one in progress
}

// keepAlive pings tx until stop is called, so that it is never unused for more than half of idle.
func keepAlive(ctx context.Context, tx Tx, idle time.Duration) *pingedTx {
	t := &pingedTx{Tx: tx, turn: make(chan struct{}, 1)}
	stopped := make(chan struct{})
	var pinger sync.WaitGroup
	t.stop = sync.OnceFunc(func() {
		close(stopped)
		pinger.Wait()
	})
	pinger.Go(func() {
		ticker := time.NewTicker(idle / 4)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				t.ping(ctx, idle)
			case <-stopped:
				return
			}
		}
	})
	return t
}

// ping sends a statement, unless the transaction is in use or has been used since the last call.
func (t *pingedTx) ping(ctx context.Context, timeout time.Duration) {
	if !t.tryTurn() {
		return
	}
	defer func() { <-t.turn }()
	if t.used.Swap(false) || t.results.Load() > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, _ = t.Tx.Exec(ctx, "SELECT 1") // after a failure, the next statement or the commit fails too
}

func (t *pingedTx) tryTurn() bool {
	select {
	case t.turn <- struct{}{}:
		return true
	default:
		return false
	}
}

// use runs a statement after the ping in progress, if there is one.
func (t *pingedTx) use(ctx context.Context, statement func() error) error {
	if !t.tryTurn() {
		select {
		case t.turn <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer func() { <-t.turn }()
	defer t.used.Store(true)
	return statement()
}

func (t *pingedTx) Exec(ctx context.Context, query string, args ...any) (n int64, err error) {
	err = t.use(ctx, func() error {
		n, err = t.Tx.Exec(ctx, query, args...)
		return err
	})
	return n, err
}

func (t *pingedTx) Batch(ctx context.Context, steps []Step) error {
	return t.use(ctx, func() error { return t.Tx.Batch(ctx, steps) })
}

func (t *pingedTx) Query(ctx context.Context, query string, args ...any) (found Rows, err error) {
	err = t.use(ctx, func() error {
		rows, err := t.Tx.Query(ctx, query, args...)
		if err != nil {
			return err
		}
		t.results.Add(1)
		found = openRows{rows, sync.OnceFunc(func() { t.results.Add(-1) })}
		return nil
	})
	return found, err
}

// Native ends the pings, because they could collide with the caller's use of the driver's transaction.
func (t *pingedTx) Native() any {
	t.stop()
	return t.Tx.Native()
}

// openRows is a result of a pingedTx.
type openRows struct {
	Rows
	closed func()
}

func (r openRows) Close() error {
	defer r.closed()
	return r.Rows.Close()
}

// Columns returns the names of the columns, if the driver provides them.
func (r openRows) Columns() ([]string, error) {
	if named, ok := r.Rows.(interface{ Columns() ([]string, error) }); ok {
		return named.Columns()
	}
	return nil, errors.ErrUnsupported
}
