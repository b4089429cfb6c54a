package engine

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file saves round trips on a connection that sends one statement at a time.

// readsReplies reports whether inserts on ex take their ids from the server's reply.
func (in *inserts) readsReplies(ex Execer) bool {
	d, ok := schema.DialectOf(in.layout).(schema.ReplyInserter)
	return ok && in.rules.IDs && d.ReadsReplies(ex)
}

// mayAutocommit reports whether the table is known to have no trigger for its inserts, whose statements
// could lock gaps at the session's isolation level. It reads on db.
func (q *Queue) mayAutocommit(ctx context.Context, db Execer, in *inserts) (bool, error) {
	d, ok := q.db.Dialect.(schema.Autocommitter)
	if !ok || !in.readsReplies(q.db.Durable) {
		return false, nil
	}
	if in.rules.Shares { // that needs a table without triggers
		return true, nil
	}
	found, err := d.HasInsertTriggers(ctx, db, in.layout)
	return !found, err
}

// poolFor returns the pool that commits rows. keyed reports that one of them has a unique key.
func (q *Queue) poolFor(in *inserts, keyed bool) DB {
	if keyed || !in.autocommits {
		return q.db.Durable
	}
	return q.db.Dialect.(schema.Autocommitter).Autocommit(q.db.Durable)
}
