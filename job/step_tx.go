package job

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow/history"
	"github.com/settlemq/settle/sqlq/engine"
)

// DB is the open database that holds a job's queue table: a *postgres.DB, the result of its
// WithSQLTx method, a *mysql.DB or a *sqlite.DB. Tx is its transaction type, pgx.Tx or *sql.Tx.
type DB[Tx any] interface {
	Database() *engine.Database
	HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[Tx], error)
}

// StepTx is like [Step], but calls fn in a transaction that also stores the result. The writes of fn
// are therefore committed exactly once. They are rolled back if fn fails, if JSON loses a part of the
// result ([ErrDataLoss]), or if the worker has lost the job's lease. fn must not commit or roll back. If the
// connection is lost and the transaction has not committed, StepTx waits for the database and calls fn
// again, up to five times in all, unless the step has [MaxAttempts].
//
// fn cannot call other steps, and the transactional steps of one job run one at a time. A step that another goroutine
// calls with the same context starts once the transaction has ended. It fails if that takes most of the job's lease,
// or a third of it on SQLite; use [Parallel] alongside such a long transaction.
//
// The connection is acquired with ctx, from which a pool's hook may select a tenant. On PostgreSQL, the
// hook may set a role, and fn may run SET LOCAL ROLE. The result is stored as the queue's own role.
// On MySQL and MariaDB, the tenant needs the SELECT and UPDATE privileges on the queue table.
func StepTx[Tx, R any](ctx context.Context, db DB[Tx], name string, fn func(ctx context.Context, tx Tx) (R, error), settings ...Setting) (R, error) {
	var zero R
	return iterate(ctx, newCall(name, steplog.Step, settings), zero, runInTx(db), func(ctx context.Context, tx any, _ R) (R, bool, error) {
		result, err := fn(ctx, tx.(Tx))
		return result, false, err
	})
}

// LoopTx is like [Loop], but each iteration runs in a transaction that also stores its cursor; see
// [StepTx].
func LoopTx[Tx, C any](ctx context.Context, db DB[Tx], name string, start C, fn func(ctx context.Context, tx Tx, cursor C) (next C, more bool, err error)) (C, error) {
	return iterate(ctx, newCall(name, steplog.Loop, nil), start, runInTx(db), func(ctx context.Context, tx any, cursor C) (C, bool, error) {
		return fn(ctx, tx.(Tx), cursor)
	})
}

// maxTxTries bounds the calls of a function whose transaction is lost, because the function itself
// may be the cause, for example by exceeding a timeout of the server.
const maxTxTries = 5

// runInTx takes the stepper's turn before it begins the transaction. In the other order, it could
// hold SQLite's write lock, or the pool's last connection, while the turn's holder waits for that.
func runInTx[Tx any](db DB[Tx]) stepRunner {
	return func(ctx context.Context, c *stepCall, work stepWork) (steplog.Entry, error) {
		if db == nil {
			return steplog.Entry{}, errors.New("the database is nil; pass the database that holds the queue table")
		}
		s := c.stepper
		if err := s.takeTurn(ctx); err != nil {
			return steplog.Entry{}, err
		}
		defer s.endTurn()
		log := s.outageLog()
		for try := 1; ; try++ {
			entry, lost, err := tryTx(ctx, c, db, work)
			if err == nil {
				log.Succeeded()
			}
			if lost {
				c.ending = history.Broken
			}
			if !lost || try == maxTxTries || c.limits.maxAttempts > 0 || !ctxtime.Sleep(ctx, pollPauses.Delay(try)) {
				return entry, err
			}
			log.Failed(err)
			// A server that has become read-only may still begin transactions, so wait for a write.
			if err := s.write(ctx, history.Change{}); err != nil {
				return entry, err
			}
		}
	}
}

// openTx is the transaction of a step whose function is running.
type openTx struct {
	call     *stepCall
	deadline time.Time
	done     chan struct{}
}

var errBehindTx = errors.New("it has waited too long for the transaction of another step with the same context; " +
	"the function of StepTx must not call steps, and work alongside a long transaction needs job.Parallel")

// awaitTx waits until the open transaction has ended, if its function may have made the call with an outer context.
// A rollback could not undo such a call, but it looks like that of another goroutine. Only a goroutine's wait ends.
func (c *stepCall) awaitTx(ctx context.Context) error {
	tx := c.stepper.openTx.Load()
	if tx == nil || !c.MayBeInside(&tx.call.Call) {
		return nil
	}
	limit := time.NewTimer(time.Until(tx.deadline))
	defer limit.Stop()
	select {
	case <-tx.done:
		return nil
	case <-limit.C:
		return errBehindTx
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errBehindTx, ctxtime.Err(ctx))
	}
}

// workInTx calls work as the function of the open transaction.
func (c *stepCall) workInTx(ctx context.Context, tx any, work stepWork) (steplog.Entry, error) {
	s := c.stepper
	open := &openTx{call: c, deadline: time.Now().Add(s.queue.LockLimit()), done: make(chan struct{})}
	s.openTx.Store(open)
	defer close(open.done)
	defer s.openTx.Store(nil)
	entry, err := work(ctx, tx)
	if errors.Is(err, errBehindTx) { // the function has waited for the other step, so it would in every attempt
		err = settle.Permanent(err)
	}
	return entry, err
}

// tryTx runs work in one transaction. lost reports that an outage has rolled the transaction back.
func tryTx[Tx any](ctx context.Context, c *stepCall, db DB[Tx], work stepWork) (entry steplog.Entry, lost bool, err error) {
	s := c.stepper
	var tx engine.HandlerTx[Tx]
	err = s.retry(ctx, func(ctx context.Context) (err error) {
		tx, err = db.HandlerTx(ctx)
		return err
	})
	if err != nil {
		return entry, false, fmt.Errorf("beginning its transaction: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // it does nothing after the commit
	noting, wakeConsumers := db.Database().Noting(ctx)
	entry, err = c.workInTx(noting, tx.Native, work)
	if err != nil {
		// A driver also closes the connection when the context of a statement ends.
		own := settle.IsPermanent(err) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
		return entry, !own && s.queue.Retryable(tx.Rollback()), err
	}
	lost, err = commitTx(ctx, s, tx, entry)
	if err == nil {
		wakeConsumers()
	}
	return entry, lost, err
}

// commitTx stores entry in tx and commits. Its results are those of [tryTx].
func commitTx[Tx any](ctx context.Context, s *stepper, tx engine.HandlerTx[Tx], entry steplog.Entry) (lost bool, err error) {
	next, err := s.PrepareAlone(history.Storing(entry), time.Now())
	if err != nil {
		return false, err
	}
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()
	if err := tx.Intact(limited); err != nil {
		if !tx.Ended(err) && s.queue.Retryable(tx.Rollback()) {
			return true, err
		}
		return false, s.writeFailed(fmt.Errorf("%w; the step's function must not end its transaction or ignore a failed statement", err))
	}
	switch err := s.swapIn(limited, tx.Exec, next); {
	case s.queue.Retryable(err):
		return true, fmt.Errorf("storing it: %w", err)
	case err != nil:
		return false, s.writeFailed(err)
	}
	err = tx.Commit()
	if err == nil {
		s.Adopt(next)
		return false, nil
	}
	if !s.queue.Retryable(err) {
		return false, s.writeFailed(err)
	}
	err = s.confirm(ctx, fmt.Errorf("committing it: %w", err), next)
	return s.queue.Retryable(err), err
}
