package postgres

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// This file has adapters that run a test written for pgx.Tx with *sql.Tx too.

type txHandler = func(context.Context, pgx.Tx, *settle.Delivery) settle.Outcome

// register is HandleTx or handleSQLTx.
type register func(*settle.Runtime, *Queue, txHandler, settle.Options) *settle.Subscription

// eachKind runs a test for handlers with a pgx.Tx and for those with a *sql.Tx.
func eachKind(t *testing.T, test func(t *testing.T, handle register)) {
	t.Run("pgx", func(t *testing.T) { test(t, HandleTx) })
	t.Run("sql", func(t *testing.T) {
		services.Extended(t) // it mostly repeats pgx
		test(t, handleSQLTx)
	})
}

// eachTx is eachForm for each kind.
func eachTx(t *testing.T, edit func(*sqlq.Table), test func(t *testing.T, db *DB, q *Queue, handle register)) {
	// The lock forms through database/sql run no code that the other combinations miss.
	longLocks := services.Tiers{"RowLock": services.TestAll, "AdvisoryLock": services.TestAll}
	eachTxIn(t, extendedLocks, longLocks, edit, test)
}

// eachTxIn is like eachTx, with other tiers for the forms of each kind of transaction.
func eachTxIn(t *testing.T, pgxForms, sqlForms services.Tiers, edit func(*sqlq.Table), test func(*testing.T, *DB, *Queue, register)) {
	t.Run("pgx", func(t *testing.T) {
		eachFormIn(t, pgxForms, edit, func(t *testing.T, db *DB, q *Queue) { test(t, db, q, HandleTx) })
	})
	t.Run("sql", func(t *testing.T) {
		services.Extended(t)
		eachFormIn(t, sqlForms, edit, func(t *testing.T, db *DB, q *Queue) { test(t, db, q, handleSQLTx) })
	})
}

func handleSQLTx(rt *settle.Runtime, q *Queue, h txHandler, o settle.Options) *settle.Subscription {
	return HandleSQLTx(rt, q, bySQL(h), o)
}

// bySQL adapts h to a handler that takes a *sql.Tx.
func bySQL(h txHandler) func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
	return func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		return h(ctx, &sqlTxAdapter{tx: tx}, d)
	}
}

// serve runs a handler until stop is called.
func (handle register) serve(t testing.TB, q *Queue, h txHandler, o settle.Options) (stop func() error) {
	return sqltest.Serve(t, func(rt *settle.Runtime) { handle(rt, q, h, o) })
}

// sqlTxAdapter implements the methods of pgx.Tx that the tests use, on top of a *sql.Tx.
type sqlTxAdapter struct {
	pgx.Tx
	tx *sql.Tx
}

func (s *sqlTxAdapter) Exec(ctx context.Context, query string, args ...any) (pgconn.CommandTag, error) {
	_, err := s.tx.ExecContext(ctx, query, args...)
	if errors.Is(err, sql.ErrTxDone) {
		err = errors.Join(err, pgx.ErrTxClosed)
	}
	return pgconn.CommandTag{}, err
}

func (s *sqlTxAdapter) QueryRow(ctx context.Context, query string, args ...any) pgx.Row {
	return s.tx.QueryRowContext(ctx, query, args...)
}

func (s *sqlTxAdapter) Commit(context.Context) error   { return s.tx.Commit() }
func (s *sqlTxAdapter) Rollback(context.Context) error { return s.tx.Rollback() }

func (s *sqlTxAdapter) Begin(ctx context.Context) (pgx.Tx, error) {
	_, err := s.Exec(ctx, "SAVEPOINT own")
	return savepoint{s}, err
}

// savepoint is a nested transaction that a handler begins.
type savepoint struct{ *sqlTxAdapter }

func (s savepoint) Commit(ctx context.Context) error {
	_, err := s.Exec(ctx, "RELEASE SAVEPOINT own")
	return err
}

func (s savepoint) Rollback(ctx context.Context) error {
	_, err := s.Exec(ctx, "ROLLBACK TO SAVEPOINT own")
	return err
}

// publishTx publishes in a handler's transaction of either kind.
func publishTx(ctx context.Context, q *Queue, tx pgx.Tx, m settle.Message) error {
	if s, ok := tx.(*sqlTxAdapter); ok {
		return q.InSQL(s.tx).Publish(ctx, m)
	}
	return q.In(tx).Publish(ctx, m)
}
