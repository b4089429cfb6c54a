package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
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
// again, up to five times in all.
//
// fn cannot call other steps, and the transactional steps of one job run one at a time.
//
// The connection is acquired with ctx, from which a pool's hook may select a tenant. On PostgreSQL, the
// hook may set a role, and fn may run SET LOCAL ROLE. The result is stored as the queue's own role.
// On MySQL and MariaDB, the tenant needs the SELECT and UPDATE privileges on the queue table.
func StepTx[Tx, R any](ctx context.Context, db DB[Tx], name string, fn func(ctx context.Context, tx Tx) (R, error)) (R, error) {
	var zero R
	return iterate(ctx, name, steplog.Step, zero, runInTx(db), func(ctx context.Context, tx any, _ R) (R, bool, error) {
		result, err := fn(ctx, tx.(Tx))
		return result, false, err
	})
}

// LoopTx is like [Loop], but each iteration runs in a transaction that also stores its cursor; see
// [StepTx].
func LoopTx[Tx, C any](ctx context.Context, db DB[Tx], name string, start C, fn func(ctx context.Context, tx Tx, cursor C) (next C, more bool, err error)) (C, error) {
	return iterate(ctx, name, steplog.Loop, start, runInTx(db), func(ctx context.Context, tx any, cursor C) (C, bool, error) {
		return fn(ctx, tx.(Tx), cursor)
	})
}

// maxTxTries bounds the calls of a function whose transaction is lost, because the function itself
// may be the cause, for example by exceeding a timeout of the server.
const maxTxTries = 5

// runInTx takes the stepper's turn before it begins the transaction. In the other order, it could
// hold SQLite's write lock, or the pool's last connection, while the turn's holder waits for that.
func runInTx[Tx any](db DB[Tx]) stepRunner {
	return func(ctx context.Context, s *stepper, work stepWork) (steplog.Entry, error) {
		if db == nil {
			return steplog.Entry{}, errors.New("the database is nil; pass the database that holds the queue table")
		}
		if err := s.takeTurn(ctx); err != nil {
			return steplog.Entry{}, err
		}
		defer s.endTurn()
		log := s.outageLog()
		for try := 1; ; try++ {
			entry, lost, err := tryTx(ctx, s, db, work)
			if err == nil {
				log.Succeeded()
			}
			if !lost || try == maxTxTries || !ctxtime.Sleep(ctx, pollPauses.Delay(try)) {
				return entry, err
			}
			log.Failed(err)
			// A server that has become read-only may still begin transactions, so wait for a write.
			if err := s.write(ctx, nil); err != nil {
				return entry, err
			}
		}
	}
}

// tryTx runs work in one transaction. lost reports that an outage has rolled the transaction back.
func tryTx[Tx any](ctx context.Context, s *stepper, db DB[Tx], work stepWork) (entry steplog.Entry, lost bool, err error) {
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
	entry, err = work(noting, tx.Native)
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
	next, err := s.newRevision(&entry)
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
	head, err := s.queue.Swap(limited, tx.Exec, next.Revision)
	switch {
	case s.queue.Retryable(err):
		return true, fmt.Errorf("storing it: %w", err)
	case err != nil:
		return false, s.writeFailed(err)
	case head != next.Head():
		return false, s.writeFailed(errStepsReverted)
	}
	err = tx.Commit()
	if err == nil {
		s.adopt(next)
		return false, nil
	}
	if !s.queue.Retryable(err) {
		return false, s.writeFailed(err)
	}
	// The commit may have succeeded, or still be running. A competing write waits for its row lock,
	// and only one of the two can replace the current revision.
	writing, stop := s.writeContext(ctx)
	defer stop()
	if err := s.write(writing, nil, next); err != nil || s.column.Head() == head {
		return false, err
	}
	return true, fmt.Errorf("committing it: %w", err)
}
