package postgres

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// EnqueueTx is like [Queue.PublishTx], but also returns each message's row id and whether it was a
// duplicate. See [engine.Queue.Enqueue].
func (q *Queue) EnqueueTx(ctx context.Context, tx pgx.Tx, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	return q.EnqueueIn(ctx, Tx(tx), msgs...)
}

// EnqueueSQLTx is like [Queue.EnqueueTx] for a database/sql transaction.
func (q *Queue) EnqueueSQLTx(ctx context.Context, tx *sql.Tx, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	return q.EnqueueIn(ctx, SQLTx(tx), msgs...)
}
