package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file publishes messages with the scope UniqueWhileKept. They are inserted like those with Unique.For. Further
// statements in the same transaction then link each new hold to its message, and find the message of each duplicate.

func isKept(o outgoing) bool { return o.Unique != nil && o.Unique.Kept }

var (
	errCannotKeep = errors.New("UniqueWhileKept needs the columns Group, RetryAfter and Attempt, a Headers column that may be updated, " +
		"and a Unique column of 44 characters; describe the table with sqlq.Jobs and grant UPDATE on it, or use another scope")
	errNoLink = errors.New("the headers leave no room for the link that UniqueWhileKept needs; shorten them, or widen the Headers column")
)

// keeps reports whether the table supports UniqueWhileKept.
func (in *inserts) keeps() bool {
	return in.ownsHolds && in.layout.Has(schema.RoleAttempt) && in.layout.Misfit(schema.RoleUnique, schema.KeptKey("")) == nil
}

// withoutDeadTables fails the kept rows of the queues that this process consumes with a dead-letter table, and
// returns the other rows. Consumers reject the rows that other processes publish.
func (q *Queue) withoutDeadTables(rows []outgoing) []outgoing {
	if !slices.ContainsFunc(rows, isKept) {
		return rows
	}
	return slices.DeleteFunc(rows, func(o outgoing) bool {
		queue := q.key
		queue.Group = o.Group
		isRejected := isKept(o) && consume.UsesDeadTable(q.db, queue)
		if isRejected {
			o.fail(settle.Permanent(fmt.Errorf("%s: %w", q.name, consume.ErrKeptWithDeadTable)))
		}
		return isRejected
	})
}

// commitKept is [Queue.commit] for rows of which some are kept.
func (q *Queue) commitKept(ctx context.Context, in *inserts, rows []outgoing) error {
	noting, wakeConsumers := q.db.Noting(ctx)
	err := q.call(ctx, "publishing", func() error {
		return database.InsertStages(ctx, q.db, func() func(Execer) error {
			for i := range rows { // a try must not see the results of the previous one
				rows[i].fail(nil)
				if rows[i].key != nil {
					rows[i].key = newKeyRow(&rows[i])
				}
			}
			return func(tx Execer) error { return q.insertIn(noting, tx, nil, in, slices.Clone(rows)) }
		})
	})
	if err == nil {
		wakeConsumers()
	}
	return err
}

// expireStaleHolds frees the kept keys whose messages are gone, for the rows that later ones with their Message.Key
// must not overtake. Any other such row is inserted in a second pass.
func (q *Queue) expireStaleHolds(ctx context.Context, tx Execer, rows []outgoing) error {
	for i := range rows {
		if o := &rows[i]; isKept(*o) && o.key.Ordered {
			if _, err := q.admin.KeptBy(ctx, tx, o.key.StoredKey, false); err != nil {
				return err
			}
		}
	}
	return nil
}

// finishKept links the kept rows that tx has inserted to their holds, and gives duplicates the ids of the messages
// that keep their keys. A row whose hold was stale must be inserted again.
func (q *Queue) finishKept(ctx context.Context, tx Execer, in *inserts, rows []outgoing) (err error) {
	for i := 0; i < len(rows) && err == nil; i++ {
		switch o := &rows[i]; {
		case !isKept(*o):
		case o.found == schema.OnceDone:
			err = q.admin.LinkHold(ctx, tx, o.key.StoredKey, cmp.Or(o.rowID, o.ID))
		case o.found == schema.OnceThere:
			var holder string
			holder, err = q.admin.KeptBy(ctx, tx, o.key.StoredKey, in.rules.KeyIndex != "")
			if o.rowID = holder; holder == "" {
				o.found = schema.OnceExpired
			}
		}
	}
	if err != nil {
		return fmt.Errorf("keeping a unique key: %w", err)
	}
	return nil
}

// FindUnique returns the row id of the message that has a unique key, or [sqlq.ErrNotFound]. It searches this
// queue, and then the queue other unless that is empty. It is meant for package job.
func (q *Queue) FindUnique(ctx context.Context, key, other string) (string, error) {
	return database.Confirm(q.db, sqlq.ErrNotFound, func(ex Execer) (string, error) { return q.PublisherIn(ex).FindUnique(ctx, key, other) })
}

// FindUnique is like [Queue.FindUnique], but reads in the transaction. It is meant for package job.
func (p TxPublisher) FindUnique(ctx context.Context, key, other string) (string, error) {
	id, err := p.q.admin.FindUniqueIn(ctx, p.tx, key)
	if errors.Is(err, sqlq.ErrNotFound) && other != "" && other != p.q.table.GroupValue {
		return p.WithQueue(other).FindUnique(ctx, key, "")
	}
	return id, err
}
