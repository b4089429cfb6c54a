package engine

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// TxPublisher is a [settle.Publisher] that enqueues in a caller's transaction. It is valid until that
// transaction ends, and is as safe for concurrent use as the transaction is.
type TxPublisher struct {
	q  *Queue
	tx Execer
}

var _ sqlq.Enqueuer = TxPublisher{}

// PublisherIn returns a publisher that enqueues in tx. The In method of a database package's queue
// calls it with the driver's transaction type.
func (q *Queue) PublisherIn(tx Execer) TxPublisher { return TxPublisher{q, tx} }

// Publish is [Queue.PublishIn]. The messages become visible when the transaction commits.
func (p TxPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	return p.q.PublishIn(ctx, p.tx, msgs...)
}

// Enqueue is [Queue.EnqueueIn].
func (p TxPublisher) Enqueue(ctx context.Context, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	return p.q.EnqueueIn(ctx, p.tx, msgs...)
}

// Get is [Queue.GetIn]. It finds the messages that the transaction has enqueued.
func (p TxPublisher) Get(ctx context.Context, id string) (sqlq.Info, error) {
	return p.q.GetIn(ctx, p.tx, id)
}

// GetCommitted is like [TxPublisher.Get]. On MySQL and MariaDB, it also finds and locks a message that is
// newer than the transaction's snapshot. It is meant for package job.
func (p TxPublisher) GetCommitted(ctx context.Context, id string) (sqlq.Info, error) {
	return p.q.admin.GetCommittedIn(ctx, p.tx, id)
}

// List is [Queue.ListIn]. It includes the messages that the transaction has enqueued.
func (p TxPublisher) List(ctx context.Context, s sqlq.ListQuery) (page []sqlq.Info, next string, err error) {
	return p.q.ListIn(ctx, p.tx, s)
}

// WithQueue returns a publisher for another queue of the same table, in the same transaction.
func (p TxPublisher) WithQueue(name string) TxPublisher { return TxPublisher{p.q.sibling(name), p.tx} }

// Table returns the description of the queue's table.
func (p TxPublisher) Table() sqlq.Table { return p.q.Table() }
