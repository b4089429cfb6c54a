package postgres

import (
	"database/sql"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/sqlq/engine"
)

// In returns a publisher that enqueues in tx, like [Queue.PublishTx]. Pass it to Enqueue of a job
// type, or to any function that takes a settle.Publisher.
func (q *Queue) In(tx pgx.Tx) engine.TxPublisher { return q.PublisherIn(Tx(tx)) }

// InSQL is like [Queue.In] for a database/sql transaction.
func (q *Queue) InSQL(tx *sql.Tx) engine.TxPublisher { return q.PublisherIn(SQLTx(tx)) }
