package consume

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lets concurrent publishers share a transaction.

const (
	// maxSharedCall is the size in bytes of the largest call that shares a transaction. A larger one
	// gains little, and would slow down the others.
	maxSharedCall = 32 << 10
	maxSharedSize = 512 << 10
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
func InsertShared[K comparable, T any](ctx context.Context, db *Database, groups *GroupCommit[K, T], key K, in SharedInsert[T]) (shared bool, err error) {
	if in.Size > maxSharedCall {
		return false, in.Alone()
	}
	parallel, hint := parallelCommits, ""
	if db.OneWriter {
		parallel, hint = 1, "; if your own transaction is the writer, use PublishTx or another method that takes the transaction"
	}
	shared, err = groups.do(ctx, key, groupCall[T]{
		Parallel: parallel, Hint: hint, Size: in.Size, MaxSize: maxSharedSize, Alone: in.Alone, Join: in.Join,
		Commit: func(ctx context.Context, parts func() []T) error {
			return db.Batch(ctx, db.Durable, func() []driver.Step {
				steps := in.Steps(parts())
				if in.LockTimeout != "" {
					steps = append([]driver.Step{{SQL: in.LockTimeout}}, steps...)
				}
				return steps
			})
		},
	})
	if shared && err != nil && Undone(db, err) {
		return false, in.Alone()
	}
	return shared && err == nil, err
}

// Undone reports whether the database has answered that a transaction failed and is rolled back,
// for a reason that a smaller transaction may not have.
func Undone(db *Database, err error) bool {
	server, ok := db.Dialect.(schema.Server)
	return !driver.IsUnsure(err) && (db.Answered(err) || ok && server.Waited(err))
}

// SessionsVary reports whether a pool sets up each session from the context of its caller.
func SessionsVary(db *Database) bool {
	pool, ok := db.Durable.(interface{ SessionsVary() bool })
	return ok && pool.SessionsVary()
}
