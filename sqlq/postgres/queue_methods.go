package postgres

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

// These methods forward to the embedded queue, because go doc omits promoted methods. They have
// value receivers so that, like promoted methods, they belong to both Queue and *Queue.

// Name returns the name of the queue in logs and metrics.
func (q Queue) Name() string {
	return q.Queue.Name()
}

// Table returns the table description that the queue was created with.
func (q Queue) Table() sqlq.Table {
	return q.Queue.Table()
}

// Publish inserts messages into the queue. See [engine.Queue.Publish].
func (q Queue) Publish(ctx context.Context, msgs ...settle.Message) error {
	return q.Queue.Publish(ctx, msgs...)
}

// Enqueue is like [Queue.Publish], but also returns one receipt per message, in the same order. See
// [engine.Queue.Enqueue].
func (q Queue) Enqueue(ctx context.Context, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	return q.Queue.Enqueue(ctx, msgs...)
}

// Get returns a message by its row id, which is not its [settle.Message].ID. See [sqlq.Queue].
func (q Queue) Get(ctx context.Context, id string) (sqlq.Info, error) {
	return q.Queue.Get(ctx, id)
}

// GetUnique returns the message that has a unique key. See [sqlq.Queue].
func (q Queue) GetUnique(ctx context.Context, key string) (sqlq.Info, error) {
	return q.Queue.GetUnique(ctx, key)
}

// FindByMessageID returns the messages of this queue that were published with the given
// [settle.Message].ID, in the order of their row ids, or [sqlq.ErrNotFound]. See
// [engine.Queue.FindByMessageID].
func (q Queue) FindByMessageID(ctx context.Context, id string) ([]sqlq.Info, error) {
	return q.Queue.FindByMessageID(ctx, id)
}

// List returns a page of the messages that match s. See [sqlq.Queue].
func (q Queue) List(ctx context.Context, s sqlq.Selection) (page []sqlq.Info, next string, err error) {
	return q.Queue.List(ctx, s)
}

// Cancel cancels a message by its row id, which is not its [settle.Message].ID. See [sqlq.Queue].
func (q Queue) Cancel(ctx context.Context, id string) error {
	return q.Queue.Cancel(ctx, id)
}

// Reschedule changes when a waiting message is due. id is its row id. See [sqlq.Queue].
func (q Queue) Reschedule(ctx context.Context, id string, after time.Duration) error {
	return q.Queue.Reschedule(ctx, id, after)
}

// SetPriority changes the priority of a waiting message. id is its row id. See [sqlq.Queue].
func (q Queue) SetPriority(ctx context.Context, id string, priority int) error {
	return q.Queue.SetPriority(ctx, id, priority)
}

// Len returns the number of ready, delayed and running messages. See [engine.Queue.Len].
func (q Queue) Len(ctx context.Context) (int, error) {
	return q.Queue.Len(ctx)
}

// Depth counts the messages in the queue and its dead-letter queue. See [engine.Queue.Depth].
func (q Queue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	return q.Queue.Depth(ctx, deadLetter)
}

// DeadLetters returns the dead-letter queue that name denotes as a [settle.Options].DeadLetter: a
// group of this table, or another table ("table:NAME"). See [engine.Queue.DeadLetters].
func (q Queue) DeadLetters(name string) deadletter.Queue {
	return q.Queue.DeadLetters(name)
}

// QueueNames returns the sorted names of all queues that have rows in this queue's table, including
// dead-letter queues. See [engine.Queue.QueueNames].
func (q Queue) QueueNames(ctx context.Context) ([]string, error) {
	return q.Queue.QueueNames(ctx)
}

// Purge deletes this queue's rows that were processed more than olderThan ago, 500 per transaction,
// and returns their number. See [engine.Queue.Purge].
func (q Queue) Purge(ctx context.Context, olderThan time.Duration) (int64, error) {
	return q.Queue.Purge(ctx, olderThan)
}

// Wake makes this queue's consumers in this process poll now, and notifies other processes if the
// database supports that. See [engine.Queue.Wake].
func (q Queue) Wake() {
	q.Queue.Wake()
}

// CreateTable creates the table and its indexes if they are missing. See
// [engine.Queue.CreateTable].
func (q Queue) CreateTable(ctx context.Context) error {
	return q.Queue.CreateTable(ctx)
}

// Schema returns the SQL that creates the table and its indexes if they are missing. See
// [engine.Queue.Schema].
func (q Queue) Schema() string {
	return q.Queue.Schema()
}

// Migrations returns the numbered schema migrations that create the table, for use with a migration
// tool.
func (q Queue) Migrations() sqlq.Migrations {
	return q.Queue.Migrations()
}

// Diff returns the SQL that brings the table up to date: missing columns, missing indexes and wider
// types. See [engine.Queue.Diff].
func (q Queue) Diff(ctx context.Context) (string, error) {
	return q.Queue.Diff(ctx)
}

// SQL returns every statement that Publish and a consumer with these options run. See
// [engine.Queue.SQL].
func (q Queue) SQL(ctx context.Context, o settle.Options) (string, error) {
	return q.Queue.SQL(ctx, o)
}
