package schema

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file declares the optional interfaces of a database on which each statement can cost a round trip.

// Autocommitter is a [Server] that saves round trips if a write of one statement has no transaction around
// it. That statement runs at the session's isolation level. Without it, every write has a transaction.
type Autocommitter interface {
	// Autocommit returns db with a Batch that may send a single write without a transaction. Pass it only
	// built-in inserts and settlements, of a table that has no triggers for them.
	Autocommit(db driver.DB) driver.DB
	// HasInsertTriggers reports whether the account sees a trigger for the table's inserts.
	HasInsertTriggers(ctx context.Context, ex driver.Execer, l *Layout) (bool, error)
	// LocksOnlyByID reports whether a write that selects a row by its id blocks no insert while it waits
	// for that row, at any isolation level.
	LocksOnlyByID(l *Layout) bool
}

// ReplyInserter is for a database that can take new ids from the server's reply to an INSERT. Without it,
// ids come from [Dialect.RowReturning] and [SetForm].IDs.
type ReplyInserter interface {
	// ReadsReplies reports whether ex runs the steps of CompileReplySet, and saves round trips with them.
	ReadsReplies(ex driver.Execer) bool
	// CompileReplySet is like CompileSet with [SetForm].IDs, but has fewer statements. A single row needs one.
	CompileReplySet(l *Layout, row *Insertion) *Set
}
