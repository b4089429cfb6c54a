package engine

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file declares the methods that look up, cancel and change single messages.
// Package admin implements them.

// Get implements [sqlq.Queue]. id is the row id, not [settle.Message].ID; see [Queue.Enqueue] and
// [Queue.FindByMessageID].
func (q *Queue) Get(ctx context.Context, id string) (sqlq.Info, error) {
	return database.Confirm(q.db, sqlq.ErrNotFound, func(ex Execer) (sqlq.Info, error) { return q.GetIn(ctx, ex, id) })
}

// GetIn is like [Queue.Get], but reads in the caller's transaction.
func (q *Queue) GetIn(ctx context.Context, tx Execer, id string) (sqlq.Info, error) {
	return q.admin.GetIn(ctx, tx, id)
}

// Unfinished returns the row ids, among those given, of this queue's ready, delayed and running
// messages. It reads only the state of each row, with one statement per 1,000 ids. The ids in the
// result have the form of [sqlq.Info].ID, and no particular order.
func (q *Queue) Unfinished(ctx context.Context, ids []string) ([]string, error) {
	return q.admin.Unfinished(ctx, ids)
}

// GetUnique implements [sqlq.Queue].
func (q *Queue) GetUnique(ctx context.Context, key string) (sqlq.Info, error) {
	return database.Confirm(q.db, sqlq.ErrNotFound, func(ex Execer) (sqlq.Info, error) { return q.GetUniqueIn(ctx, ex, key) })
}

// GetUniqueIn is like [Queue.GetUnique], but reads in the caller's transaction.
func (q *Queue) GetUniqueIn(ctx context.Context, tx Execer, key string) (sqlq.Info, error) {
	return q.admin.GetUniqueIn(ctx, tx, key)
}

// List implements [sqlq.Queue].
//
// Use List to visit every message, [Queue.Jobs] to browse or search one state, and
// [Queue.SelectJobs] for the ids of a bulk change.
func (q *Queue) List(ctx context.Context, s sqlq.ListQuery) (page []sqlq.Info, next string, err error) {
	return q.ListIn(ctx, q.db.DB, s)
}

// ListIn is like [Queue.List], but reads in the caller's transaction.
func (q *Queue) ListIn(ctx context.Context, tx Execer, s sqlq.ListQuery) (page []sqlq.Info, next string, err error) {
	return q.admin.ListIn(ctx, tx, s)
}

// FindByMessageID returns the messages of this queue that were published with the given
// [settle.Message].ID, in the order of their row ids, or [sqlq.ErrNotFound]. Pass [sqlq.Info].ID of
// a result to [Queue.Cancel] or [Queue.Reschedule].
//
// If the table's ID column is text, Message.ID is the row id and at most one message matches.
// Otherwise Message.ID is a header that need not be unique: FindByMessageID scans the queue's rows
// and returns at most 1,000 matches. It finds processed rows, but not dead letters.
func (q *Queue) FindByMessageID(ctx context.Context, id string) ([]sqlq.Info, error) {
	return database.Confirm(q.db, sqlq.ErrNotFound, func(ex Execer) ([]sqlq.Info, error) { return q.FindByMessageIDIn(ctx, ex, id) })
}

// FindByMessageIDIn is like [Queue.FindByMessageID], but reads in the caller's transaction.
func (q *Queue) FindByMessageIDIn(ctx context.Context, tx Execer, id string) ([]sqlq.Info, error) {
	return q.admin.FindByMessageIDIn(ctx, tx, id)
}

// QueueNames returns the sorted names of all queues that have messages in this queue's table,
// including dead-letter queues. An empty queue is listed only while it has held unique keys. The
// result is nil if the table has no Group column. QueueNames runs one index lookup per queue.
//
// Use QueueNames for a flat list of names, and [Queue.Queues] to pair each queue with its dead-
// letter queue.
func (q *Queue) QueueNames(ctx context.Context) ([]string, error) {
	return q.admin.QueueNames(ctx)
}

// Cancel implements [sqlq.Queue]. id is the row id, not [settle.Message].ID; see [Queue.Enqueue]
// and [Queue.FindByMessageID].
func (q *Queue) Cancel(ctx context.Context, id string) error {
	return q.admin.Cancel(ctx, id)
}

// CancelIn is like [Queue.Cancel], but runs in the caller's transaction and takes effect when that
// commits. A running handler learns of it as if another process had cancelled the message. CancelIn
// never waits for a handler. After [sqlq.ErrNotFound] or [sqlq.ErrInFlight], nothing has changed and
// the transaction remains usable.
func (q *Queue) CancelIn(ctx context.Context, tx Execer, id string) error {
	return q.admin.CancelIn(ctx, tx, id)
}

// Reschedule implements [sqlq.Queue].
func (q *Queue) Reschedule(ctx context.Context, id string, after time.Duration) error {
	return q.admin.Reschedule(ctx, id, after)
}

// RescheduleIn is like [Queue.Reschedule], but runs in the caller's transaction. See
// [Queue.CancelIn] for its errors, and [Queue.PublishIn] for when consumers notice the change.
func (q *Queue) RescheduleIn(ctx context.Context, tx Execer, id string, after time.Duration) error {
	return q.admin.RescheduleIn(ctx, tx, id, after)
}

// SetPriority implements [sqlq.Queue].
func (q *Queue) SetPriority(ctx context.Context, id string, priority int) error {
	return q.admin.SetPriority(ctx, id, priority)
}

// SetPriorityIn is like [Queue.SetPriority], but runs in the caller's transaction. See
// [Queue.CancelIn] for its errors.
func (q *Queue) SetPriorityIn(ctx context.Context, tx Execer, id string, priority int) error {
	return q.admin.SetPriorityIn(ctx, tx, id, priority)
}

// GetUniqueHold returns the time until which a key that was published with [settle.Unique].For is
// held, or [sqlq.ErrNotFound] if it is free. Use [Queue.GetUnique] for a key without For.
func (q *Queue) GetUniqueHold(ctx context.Context, key string) (until time.Time, err error) {
	return q.GetUniqueHoldIn(ctx, q.db.DB, key)
}

// GetUniqueHoldIn is like [Queue.GetUniqueHold], but reads in the caller's transaction.
func (q *Queue) GetUniqueHoldIn(ctx context.Context, tx Execer, key string) (until time.Time, err error) {
	return q.admin.GetUniqueHoldIn(ctx, tx, key)
}

// ReleaseUnique frees a key that was published with [settle.Unique].For, so that the next message
// with that key is enqueued. It does not cancel the earlier message. It returns [sqlq.ErrNotFound]
// if the key is not held. A key without For is freed by [Queue.Cancel].
func (q *Queue) ReleaseUnique(ctx context.Context, key string) error {
	return q.admin.ReleaseUnique(ctx, key)
}

// ReleaseUniqueIn is like [Queue.ReleaseUnique], but runs in the caller's transaction and takes
// effect when that commits. After [sqlq.ErrNotFound], the transaction remains usable.
func (q *Queue) ReleaseUniqueIn(ctx context.Context, tx Execer, key string) error {
	return q.admin.ReleaseUniqueIn(ctx, tx, key)
}
