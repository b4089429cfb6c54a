package sqlq

import (
	"context"
	"time"

	"github.com/settlemq/settle"
)

// Queue is one queue in a table, on any database. It is safe for concurrent use. The database
// packages add In and HandleTx, which use their driver's transaction type.
type Queue interface {
	settle.Source
	settle.Publisher

	// Table returns the description that the queue was created with.
	Table() Table
	// CreateTable creates the table and its indexes if they are missing. It does not alter an
	// existing table, and fails if that table lacks a usable column for a role.
	CreateTable(ctx context.Context) error
	// Schema returns the SQL that CreateTable runs.
	Schema() string
	// Migrations returns the table's schema as versioned steps for a migration tool.
	Migrations() Migrations
	// Diff returns the SQL that brings an existing table up to the recommended schema: missing
	// columns, missing indexes and wider types. It is empty if nothing is missing, and creates the
	// table if there is none. Diff itself changes nothing.
	//
	// Most type changes rewrite the table and block writes. Diff marks them with a comment; run them
	// while the table is small. Running publishers and relays reload the columns by themselves.
	Diff(ctx context.Context) (string, error)
	// SQL returns every statement that Publish and a consumer with these options run. A comment
	// above each gives its name and its parameters in placeholder order. SQL reads the table's
	// columns.
	SQL(ctx context.Context, o settle.Options) (string, error)
	// Wake makes this process's consumers of the queue poll now. Call it after inserting rows with
	// plain SQL. Published messages do not need it.
	Wake()
	// Len returns the number of due, delayed and in-flight rows. It counts them all, which is slow
	// on a large queue.
	//
	// Use Len for an exact total, [settle.DepthSource] for monitoring, and [Browser].CountJobs for
	// a count by job state.
	Len(ctx context.Context) (int, error)

	// Get returns the message with the given row id, or [ErrNotFound]. The row id is [Info].ID or
	// [Receipt].ID, not Message.ID. A row in another group of the table is returned with
	// StateElsewhere.
	Get(ctx context.Context, id string) (Info, error)
	// GetUnique returns the message that currently holds the unique key ([settle.Unique]), or
	// [ErrNotFound]. It does not find keys published with Unique.For or UniqueWhileKept.
	GetUnique(ctx context.Context, key string) (Info, error)
	// List returns a page of messages in row id order, and the value of ListQuery.After for the
	// next page. next is empty after the last page. One call scans at most 10,000 rows of the
	// table, so a page can be short or empty and still have a next.
	//
	// Use List to visit every message, [Browser].Jobs to browse or search one state, and
	// [Browser].SelectJobs for the ids of a bulk change.
	List(ctx context.Context, s ListQuery) (page []Info, next string, err error)
	// Cancel removes the message with the given row id from the queue and frees its unique key. The
	// row is deleted, or marked processed if the table keeps such rows. After a nil result the
	// message is not delivered again, and a running handler's outcome is replaced by a drop with
	// [settle.ErrCancelled]. After an error the message is unchanged; [ErrNotFound] means that it
	// had already finished, or is in another queue.
	//
	// A running handler's context is cancelled with [settle.ErrCancelled], except in a batch. That
	// happens immediately in this process, and within about two seconds in other processes. With a
	// custom [Statements].Claim, it takes up to half a [Lease] there. Writes in a HandleTx transaction
	// are rolled back. The next message with the same unique key waits for that handler, for at most
	// one lease, or 30 seconds with an [AdvisoryLock].
	//
	// With a [RowLock] or in a FIFO queue, Cancel cancels the handler's context within about two
	// seconds and waits up to ten seconds for the handler. It returns nil if the handler then
	// fails, [ErrNotFound] if it finishes anyway, and [ErrInFlight] if it keeps running. This needs
	// the Group, RetryAfter and Unique columns; without them, Cancel returns ErrInFlight immediately.
	//
	// If that consumer crashes first, the error can be ErrNotFound with the words "did not confirm the
	// cancellation". The job has then left the queue, either cancelled or finished. If the consumer stalls
	// instead, ErrInFlight has those words, and the job may still be cancelled.
	//
	// If an outbox resends the message until it is marked, Cancel marks its record too. That needs an
	// outbox.Box on the same database handle. Without one, Cancel returns a permanent error.
	Cancel(ctx context.Context, id string) error
	// Reschedule makes the message with the given row id due after the given duration, by the
	// database's clock. It returns [ErrInFlight] if the message is in flight, [ErrNotFound] if it is
	// gone, and an error if it would expire first.
	//
	// An [AdvisoryLock] does not record that a row is in flight. The new time then applies to the
	// row's next delivery.
	Reschedule(ctx context.Context, id string, after time.Duration) error
	// SetPriority changes the priority of the message with the given row id. It returns the same
	// errors as Reschedule.
	SetPriority(ctx context.Context, id string, priority int) error

	// Purge deletes this queue's rows that were processed more than olderThan ago, in transactions
	// of a few hundred rows, and returns their number. It requires a ProcessedAt column.
	//
	// Purge continues past rows that a foreign key or trigger protects. It then returns an error if a
	// deletion was rejected, or if 500 or more were skipped. For fewer, it logs a warning.
	Purge(ctx context.Context, olderThan time.Duration) (int64, error)
}

// Row describes the table row of a delivery. Pass a *Row to [settle.Delivery.As].
type Row struct {
	// ID is the row id as the driver returned it: int64, uint64 if too large for that, string or
	// []byte.
	ID    any
	Table string
	// Group is the queue's GroupValue.
	Group string
	// Priority is 0 if the table has no such column.
	Priority int64
	// RetryAfter is when the row was due. It is zero if the column is missing or NULL.
	RetryAfter time.Time
	// Batch is the id of the job batch that the row is a member of, or empty.
	Batch string
}

// MessageIDHeader is the header that stores Message.ID if the table generates its own ids.
// Delivery.ID is then the value of this header.
const MessageIDHeader = "message-id"
