package engine

import (
	"context"

	"github.com/settlemq/settle/internal/logs"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// SetDialect is an optional interface of a [Dialect] that can insert many rows with one statement.
// Without it, each message has its own statement and each call its own commit.
type SetDialect = schema.SetDialect

// SetRules describes how rows can be inserted together into one table.
type SetRules = schema.SetRules

// SetForm selects a variant of a set statement.
type SetForm = schema.SetForm

// Set is a compiled set statement.
type Set = schema.Set

// SetRows are the rows of one set statement.
type SetRows = schema.SetRows

// The results of a row in a set, in addition to [OnceDone] and the other results of [Dialect.Once].
const (
	OnceUnseen = schema.OnceUnseen // no result yet, so the row must be tried again
	SetSkipped = schema.SetSkipped // the guard of [SetRules] failed, so the row was not inserted
)

// SetPartial is the result of a row if some rows of its set were discarded despite the guard.
//
// Deprecated: A database package does not need it, and settle no longer uses it.
const SetPartial = schema.SetPartial

// ErrSetPartial is the error of the rows that have the result [SetPartial].
//
// Deprecated: A database package does not need it, and settle no longer uses it.
var ErrSetPartial = schema.ErrSetPartial

// RowSize returns the size in bytes that a row with these values counts toward [SetRules].Bytes.
//
// Deprecated: A database package does not need it, and settle no longer uses it.
func RowSize(values ...any) int { return schema.RowOverhead + schema.SizeOf(values...) }

// ReplaceParams replaces each named parameter in text with the result of by. It also returns the
// names in the order of their occurrence.
func ReplaceParams(text string, by func(name string) string) (sql string, names []string) {
	return schema.ReplaceParams(text, by)
}

// CompareIDs orders two row ids that the driver returned.
func CompareIDs(a, b any) int { return schema.CompareIDs(a, b) }

// GroupCommit lets concurrent calls of [InsertShared] with the same key share a transaction. The
// zero value is ready to use.
//
// Deprecated: A database package does not need it, and settle no longer uses it.
type GroupCommit[K comparable, T any] = database.GroupCommit[K, T]

// SharedInsert describes an insert that may share its transaction with concurrent ones. T holds the
// rows of one call.
//
// Deprecated: A database package does not need it, and settle no longer uses it.
type SharedInsert[T any] = database.SharedInsert[T]

// InsertShared runs an insert. If shared is true, the rows from Join are committed and have their
// results. If the database rejects a shared transaction, each of its calls runs again alone.
//
// Deprecated: A database package does not need it, and settle no longer uses it.
func InsertShared[K comparable, T any](ctx context.Context, db *Database, groups *GroupCommit[K, T], key K, in SharedInsert[T]) (shared bool, err error) {
	op := database.Operation{DB: db, Name: "insert", Logger: logs.Of(ctx)}
	return database.InsertShared(ctx, op, groups, key, in)
}

// Undone reports whether the database has answered that a transaction failed and is rolled back, for
// a reason that a smaller transaction may not have.
//
// Deprecated: A database package does not need it, and settle no longer uses it.
func Undone(db *Database, err error) bool { return database.Classify(db, err).Undone() }

// SessionsVary reports whether the pool sets up each session from the context of its caller. Its
// callers must not share a transaction.
//
// Deprecated: Use the SessionsVary field of [Database].
func SessionsVary(db *Database) bool { return db.SessionsVary }
