package mysql

import (
	"database/sql"

	"github.com/settlemq/settle/sqlq/engine"
)

// In returns a publisher that enqueues in tx. Pass it to Enqueue of a job type, or call its Publish
// or Enqueue method.
//
// The messages become visible when tx commits, with the durability of its settings. Consumers
// of this DB see them shortly after the commit, and other processes at their next poll.
// See [engine.Queue.PublishIn] for errors.
func (q *Queue) In(tx *sql.Tx) engine.TxPublisher { return q.PublisherIn(Tx(tx)) }
