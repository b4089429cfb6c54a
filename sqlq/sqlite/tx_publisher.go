package sqlite

import (
	"database/sql"

	"github.com/settlemq/settle/sqlq/engine"
)

// In returns a publisher that enqueues in tx, like [Queue.PublishTx]. Pass it to Enqueue of a job
// type, or to any function that takes a settle.Publisher.
func (q *Queue) In(tx *sql.Tx) engine.TxPublisher { return q.PublisherIn(Tx(tx)) }
