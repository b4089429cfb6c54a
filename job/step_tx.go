package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/steplog"
	"github.com/settlemq/settle/sqlq/engine"
)

// DB is the open database that holds a job's queue table: a *postgres.DB, the result of its
// WithSQLTx method, a *mysql.DB or a *sqlite.DB. Tx is its transaction type, pgx.Tx or *sql.Tx.
type DB[Tx any] interface {
	Database() *engine.Database
	HandlerTx(ctx context.Context, first ...engine.Step) (engine.HandlerTx[Tx], error)
}

// StepTx is like [Step], but calls fn in a transaction that also stores the result. The writes of fn
// are therefore committed exactly once. They are rolled back if fn fails or the worker has lost the
// job's lease. fn must not commit or roll back.
//
// The transaction is independent of a HandleTx transaction, and needs another connection. fn cannot
// call other steps, and the transactional steps of one job run one at a time.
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

// stepTxKey marks the context of a transactional step's function.
type stepTxKey struct{}

var errNested = settle.Permanent(errors.New("it is inside StepTx or LoopTx, whose rollback could not undo it; call it before or after that step"))

// runInTx takes the stepper's turn before it begins the transaction. In the other order, it could
// hold SQLite's write lock, or the pool's last connection, while the turn's holder waits for that.
func runInTx[Tx any](db DB[Tx]) stepRunner {
	return func(ctx context.Context, s *stepper, work stepWork) error {
		if db == nil {
			return errors.New("the database is nil; pass the database that holds the queue table")
		}
		if err := s.takeTurn(ctx); err != nil {
			return err
		}
		defer s.endTurn()
		tx, err := db.HandlerTx(ctx)
		if err != nil {
			return fmt.Errorf("beginning its transaction: %w", err)
		}
		defer func() { _ = tx.Rollback() }() // it does nothing after the commit
		noting, wakeConsumers := db.Database().Noting(context.WithValue(ctx, stepTxKey{}, true))
		entry, err := work(noting, tx.Native)
		if err != nil {
			return err
		}
		return s.write(ctx, s.current().With(entry), func(ctx context.Context, encoded []byte) error {
			if err := tx.Intact(ctx); err != nil {
				return fmt.Errorf("%w; the step's function must not end its transaction or ignore a failed statement", err)
			}
			if err := s.column.Replace(ctx, tx.Exec, encoded); err != nil {
				return err
			}
			if err := tx.Commit(); err != nil {
				return err
			}
			wakeConsumers()
			return nil
		})
	}
}
