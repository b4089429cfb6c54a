package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lets concurrent publishers share a transaction.

const (
	// MaxSharedCall is the size in bytes of the largest call that shares a transaction. A larger one
	// gains little, and would slow down the others.
	MaxSharedCall = 32 << 10
	MaxSharedSize = 512 << 10
	// parallelCommits is the number of transactions that a server runs before callers form a group.
	// With fewer, a handful of callers would each wait for an additional round trip.
	parallelCommits = 4
)

// SharedInsert describes an insert that may share its transaction with concurrent ones. T holds the
// rows of one call.
type SharedInsert[T any] struct {
	// Size is the size of the rows in bytes.
	Size int
	// LockTimeout is that of [schema.SetRules], or empty if no row can wait for a lock by itself.
	LockTimeout string
	// Alone inserts the rows in a transaction of their own.
	Alone func() error
	// Join returns the rows without references to the caller's memory.
	Join func() T
	// Steps returns the steps that insert the rows of several calls and record their results.
	Steps func(parts []T) []driver.Step
}

// InsertShared runs an insert. If shared is true, the rows from Join are committed and have their
// results. If the database rejects a shared transaction, each of its calls runs again alone.
func InsertShared[K comparable, T any](ctx context.Context, op Operation, groups *GroupCommit[K, T], key K, in SharedInsert[T]) (shared bool, err error) {
	return InsertSharedOn(ctx, op, op.DB.Durable, groups, key, in)
}

// InsertSharedOn is like [InsertShared], but runs a shared transaction on a variant of the pool Durable.
func InsertSharedOn[K comparable, T any](ctx context.Context, op Operation, on driver.DB, groups *GroupCommit[K, T], key K, in SharedInsert[T]) (shared bool, err error) {
	db := op.DB
	if in.Size > MaxSharedCall {
		return false, in.Alone()
	}
	hint := ""
	if db.OneWriter {
		hint = "; if your own transaction is the writer, use In(tx) or another method that takes the transaction"
	}
	shared, err = CommitInGroup(ctx, groups, key, GroupCall[T]{
		Parallel: ParallelCommits(db), Hint: hint, Size: in.Size, MaxSize: MaxSharedSize, Alone: in.Alone, Join: in.Join,
		Commit: func(ctx context.Context, parts func() []T) error {
			var calls []T
			err := db.Batch(Line(db).As(ctx, admission.Call{Class: admission.App, Table: op.Table}), on, func() []driver.Step {
				calls = parts()
				steps := in.Steps(calls)
				if in.LockTimeout != "" {
					steps = append([]driver.Step{{SQL: in.LockTimeout}}, steps...)
				}
				return steps
			})
			return op.SharedError(len(calls), err)
		},
	})
	if class := Classify(db, err); shared && (class.Undone() || class.ConnectionLimit) {
		return false, RepeatAlone(err, in.Alone)
	}
	return shared && err == nil, unconfirmed(err)
}

// ParallelCommits returns the number of transactions that run before callers form a group.
func ParallelCommits(db *Database) int {
	if db.OneWriter {
		return 1
	}
	return parallelCommits
}

// ReadSetRules returns the rules for inserts into a table. It logs once if they exclude a fast path.
func ReadSetRules(ctx context.Context, db *Database, ex driver.Execer, l *schema.Layout) (schema.SetRules, error) {
	rules, err := db.Dialect.SetRules(ctx, ex, l)
	rules.Shares = rules.Shares && !db.SessionsVary
	if err != nil || rules.Limit == "" {
		return rules, err
	}
	if _, known := db.reported.LoadOrStore(l.Ref(), true); !known {
		Logger(db).Info("publishing uses slower inserts for this table", "table", l.Ref(), "hint", rules.Limit)
	}
	return rules, nil
}

// Logger returns the logger of a database.
func Logger(db *Database) *slog.Logger { return panics.Logger(cmp.Or(db.Logger, slog.Default())) }

// WarnOnce logs a warning once per table.
func WarnOnce(db *Database, table, message string, args ...any) {
	if _, known := db.reported.LoadOrStore([2]string{table, message}, true); !known {
		Logger(db).Warn(message, append([]any{"table", table}, args...)...)
	}
}

// WarnOfIgnoredPriority logs once per table that it stores no priorities.
func WarnOfIgnoredPriority(db *Database, l *schema.Layout) {
	if _, known := db.reported.LoadOrStore([2]string{l.Schema, l.Name}, true); !known {
		Logger(db).Warn("priority ignored: the table has no Priority column", "table", l.Ref(),
			"hint", "set Table.Priority, and call Migrate or run the SQL that Diff returns")
	}
}

// unconfirmed makes the error of an insert match [settle.ErrUnconfirmed] if it may have committed.
func unconfirmed(err error) error {
	if err == nil || !driver.IsUnsure(err) || errors.Is(err, settle.ErrUnconfirmed) {
		return err
	}
	return fmt.Errorf("%w: the commit may have succeeded: %w", settle.ErrUnconfirmed, err)
}
