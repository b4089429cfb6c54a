package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lets the server end a transaction whose client is lost. A pipeline that includes its commit
// needs no limit.

// These statements end with the transaction, so they are safe on a wrapped pool and behind a pooler.
const (
	// lowerIdleTimeout returns the previous setting, or no row if that is stricter and stays.
	lowerIdleTimeout = "SELECT own, set_config('idle_in_transaction_session_timeout', $1::text, true) " +
		"FROM current_setting('idle_in_transaction_session_timeout') AS own WHERE own::interval NOT BETWEEN '1ms' AND $1::text::interval"
	setIdleTimeout = "SELECT set_config('idle_in_transaction_session_timeout', $1::text, true)"
)

// idleStep returns the step that limits a transaction's idle time, unless a stricter limit applies.
func idleStep(idle time.Duration) driver.Step {
	return driver.Step{SQL: lowerIdleTimeout, Args: []any{strconv.FormatInt(idle.Milliseconds(), 10) + "ms"}}
}

// BeginLimited is like Begin, but the server ends the session if the transaction is idle for too long.
func (c *conn) BeginLimited(ctx context.Context, idle time.Duration, first ...driver.Step) (driver.Tx, error) {
	var own string
	lower := idleStep(idle)
	lower.Rows = func(r driver.Rows) error {
		if !r.Next() {
			return nil
		}
		return r.Scan(&own, nil)
	}
	begun, err := c.Begin(ctx, slices.Concat([]driver.Step{lower}, first)...)
	if err != nil || own == "" {
		return begun, err
	}
	return &limitedTx{Tx: begun, c: c, own: own, limit: idleStep(idle)}, nil
}

// limitedTx is a transaction with a lowered idle timeout. The server counts it as idle until a statement has
// arrived completely, so the session's own timeout applies while a large statement is sent.
type limitedTx struct {
	driver.Tx
	c     *conn
	own   string      // the session's own timeout
	limit driver.Step // lowers it again
}

// largeUpload is the size from which statements are sent without the limit, at the cost of a round trip.
// Smaller ones arrive within the shortest limit at 32 KB/s.
const largeUpload = 64 << 10

// liftLimit lifts the limit if the steps are large. It returns the steps that must then precede them in
// their pipeline. Those take effect only after the upload, because the server starts its timer with a reply.
func (t *limitedTx) liftLimit(ctx context.Context, steps ...driver.Step) (head []driver.Step, err error) {
	if uploadSize(steps) < largeUpload {
		return nil, nil
	}
	if _, err := t.c.Exec(ctx, setIdleTimeout, t.own); err != nil {
		return nil, fmt.Errorf("lifting the idle limit for a large statement: %w", err)
	}
	return []driver.Step{t.limit}, nil
}

func (t *limitedTx) Exec(ctx context.Context, sql string, args ...any) (n int64, err error) {
	step := driver.Step{SQL: sql, Args: args, Touched: func(touched int64) { n = touched }}
	head, err := t.liftLimit(ctx, step)
	switch {
	case err != nil:
		return 0, err
	case head == nil:
		return t.Tx.Exec(ctx, sql, args...)
	}
	err = pipeline(ctx, t.c.native, []driver.Step{step}, head...)
	return n, err
}

func (t *limitedTx) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	head, err := t.liftLimit(ctx, driver.Step{SQL: sql, Args: args})
	switch {
	case err != nil:
		return nil, err
	case head == nil:
		return t.Tx.Query(ctx, sql, args...)
	}
	return queryAfter(ctx, t.c.native, head, sql, args)
}

func (t *limitedTx) Batch(ctx context.Context, steps []driver.Step) error {
	head, err := t.liftLimit(ctx, steps...)
	switch {
	case err != nil:
		return &driver.StepError{Err: err}
	case head == nil:
		return t.Tx.Batch(ctx, steps)
	}
	return pipeline(ctx, t.c.native, steps, head...)
}

func (t *limitedTx) Commit(ctx context.Context, last, after []driver.Step) error {
	if _, err := t.liftLimit(ctx, last...); err != nil {
		return errors.Join(&driver.StepError{Err: err}, t.Rollback(ctx))
	}
	return t.Tx.Commit(ctx, last, after)
}
