package mysql

import (
	"context"
	"database/sql"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// PublishTx enqueues messages in tx.
//
// Deprecated: Use q.In(tx).Publish.
func (q *Queue) PublishTx(ctx context.Context, tx *sql.Tx, msgs ...settle.Message) error {
	return q.In(tx).Publish(ctx, msgs...)
}

// EnqueueTx enqueues messages in tx and returns their receipts.
//
// Deprecated: Use q.In(tx).Enqueue.
func (q *Queue) EnqueueTx(ctx context.Context, tx *sql.Tx, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	return q.In(tx).Enqueue(ctx, msgs...)
}
