package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Publish implements [settle.Publisher]. It inserts the messages in one transaction and returns
// once that is durable. Consumers in this process see the messages immediately. Use [Queue.Enqueue]
// to get the row ids.
//
// Concurrent calls may share a transaction, but each gets its own result. If ctx ends during the
// commit, the messages may still be published.
//
// Message.To names another group of the table; empty means this queue. Message.ID becomes the row
// id if the ID column is text, and a header otherwise. Priority is ignored, with one warning, if the
// table has no such column.
//
// A message that the table cannot store, such as one with a Delay in a table without RetryAfter,
// fails with a permanent error; the other messages are published. If a message without a Unique key
// has the id of an existing row of the queue, its error also matches [settle.ErrDuplicate].
//
// If an open transaction has published the same Unique key, Publish waits for it until ctx ends.
func (q *Queue) Publish(ctx context.Context, msgs ...settle.Message) error {
	return q.publish(ctx, q.db.DB, msgs, wantedIDs{}, q.commit)
}

// PublishIn is like [Queue.Publish], but inserts the messages in the caller's transaction. They
// become visible when it commits, and are as durable as it is. It is for code that works on any
// database; applications call the In method of their database's queue.
//
// If a message with UniqueWhileWaiting or Replace is a duplicate of a waiting message, that message
// cannot start until the transaction ends. With the default scope, it can start and miss your changes.
//
// A message that the table cannot store, or that a constraint or trigger rejects, fails with a
// permanent error. The other messages are inserted, and the transaction remains usable. After any
// other error, roll back.
//
// The commit of a handler's transaction wakes consumers. For other transactions, consumers in this
// process poll a few times with exponential backoff from 1 ms; call [Queue.Wake] after the commit
// to avoid that delay.
func (q *Queue) PublishIn(ctx context.Context, tx Execer, msgs ...settle.Message) error {
	return q.publishIn(ctx, tx, msgs, wantedIDs{receipts: schema.TakeReceipts(ctx, q.name, len(msgs)), optional: true})
}

func (q *Queue) publishIn(ctx context.Context, tx Execer, msgs []settle.Message, want wantedIDs) error {
	if tx == nil {
		return fmt.Errorf("%s: the transaction is nil; pass one, or use Publish", q.name)
	}
	batch, _ := tx.(*schema.BatchTx)
	if batch != nil {
		tx = batch.Execer
	}
	return q.publish(ctx, tx, msgs, want, func(ctx context.Context, in *inserts, rows []outgoing) error {
		if err := q.insertIn(ctx, tx, batch, in, rows); err != nil {
			return fmt.Errorf("%s: publishing: %w", q.name, err)
		}
		return nil
	})
}

// insertIn inserts rows in a transaction that it does not end. They join the batch, if that is not nil.
func (q *Queue) insertIn(ctx context.Context, tx Execer, batch *schema.BatchTx, in *inserts, rows []outgoing) error {
	for i := 0; batch != nil && i < len(rows); i++ {
		rows[i].Batch = batch.ID
	}
	tx = database.ForRows(tx, len(rows))
	impatient := database.IsImpatient(tx)
	if impatient && q.failUncommitted(ctx, tx, in, rows) {
		return nil
	}
	for i := range rows {
		rows[i].probes = impatient && rows[i].Unique != nil
	}
	plan, err := q.planKeys(ctx, tx, !impatient, in, rows)
	rows, duplicates := arrange(plan, rows)
	if err == nil && !impatient {
		err = in.peek(ctx, tx, rows)
	}
	if err == nil {
		err = q.expireStaleHolds(ctx, tx, rows)
	}
	if err != nil {
		if !database.Blocked(q.db, err) {
			q.forget()
		}
		return database.TxAborted(err)
	}
	var besides []Step
	q.eachQueue(rows, func(l schema.QueueKey, after time.Duration) {
		besides = append(besides, database.WakeOnCommit(ctx, q.db, l, after)...)
	})
	for todo := rows; len(todo) > 0; {
		there, err := q.insertWithin(ctx, tx, in, todo, besides)
		if err != nil {
			return err
		}
		if err := q.finishKept(ctx, tx, in, there); err != nil {
			return database.TxAborted(err)
		}
		for i := 0; batch != nil && i < len(there); i++ {
			if o := &there[i]; o.found == schema.OnceDone || o.written > 0 {
				batch.Added[o.Group]++
			}
		}
		todo = q.reportResults(ctx, tx, in, there)
		if err := q.freeExpiredKeys(ctx, tx, in.layout, todo); err != nil {
			return database.TxAborted(err)
		}
	}
	q.reportResults(ctx, tx, in, duplicates)
	plan.Finish(func() bool { return allStored(rows) })
	return nil
}

// publish validates messages and sends the valid ones. An error from send applies to all messages
// for which send has not set their own.
func (q *Queue) publish(ctx context.Context, db Execer, msgs []settle.Message, want wantedIDs, send sendFunc) error {
	return q.db.Through(ctx, q.Place(), msgs, func(ctx context.Context, msgs []settle.Message) error {
		err := q.insert(ctx, db, msgs, want, send)
		database.NoteQueued(ctx, msgs, err)
		return err
	})
}

// sendFunc inserts rows.
type sendFunc func(context.Context, *inserts, []outgoing) error

// insert sends messages, and once more those that failed if the table has changed meanwhile.
func (q *Queue) insert(ctx context.Context, db Execer, msgs []settle.Message, want wantedIDs, send sendFunc) error {
	if len(msgs) == 0 {
		return nil
	}
	receipts := want.receipts
	clear(receipts) // a middleware may publish twice
	in, err := q.prepareFor(ctx, db, msgs)
	if err != nil {
		return err
	}
	if want.optional && hidesIDs(in.layout) {
		receipts = nil // the rows keep the column's default
	}
	msgs, err = in.layout.PrepareKeys(database.StatementContext(ctx, q.db), db, msgs, func(m *settle.Message, key string) (string, string) {
		return cmp.Or(m.To, q.table.GroupValue), key
	})
	if err != nil {
		q.forget() // the table may have changed
		return q.db.Dialect.Explain(q.name, fmt.Errorf("looking up unique keys: %w", err))
	}
	errs := make([]error, len(msgs))
	rows := in.rows(q, msgs, errs, receipts, nil)
	if len(rows) < len(msgs) && in.layout.Old() {
		if in, err = q.prepareAgain(ctx, db, msgs); err != nil { // a column may have been widened
			return err
		}
		rows = in.rows(q, msgs, errs, receipts, nil)
	}
	err = q.send(ctx, db, in, rows, send)
	if at := slices.IndexFunc(errs, q.rejected); err == nil && at >= 0 && in.layout.Stale(ctx, db, errs[at]) {
		var failed error
		if in, failed = q.prepareAgain(ctx, db, msgs); failed == nil {
			err = q.send(ctx, db, in, in.rows(q, msgs, errs, receipts, q.rejected), send)
		}
		for i := range errs {
			if failed != nil && q.rejected(errs[i]) {
				errs[i] = failed
			}
		}
	}
	if err != nil {
		clear(receipts)
		for i := range errs {
			errs[i] = cmp.Or(errs[i], err)
		}
	}
	if cmp.Or(errs...) == nil {
		return nil
	}
	all := &settle.PublishError{Total: len(msgs)}
	for i, err := range errs {
		if err != nil {
			all.Failed = append(all.Failed, settle.FailedMessage{Index: i, Err: err})
		}
	}
	return all
}

// rejected reports whether the database has answered that a message is not inserted.
func (q *Queue) rejected(err error) bool {
	return err != nil && !errors.Is(err, settle.ErrDuplicate) && !errors.Is(err, schema.ErrInsertSuppressed) && q.db.Answered(err)
}

func (q *Queue) send(ctx context.Context, db Execer, in *inserts, rows []outgoing, send sendFunc) error {
	if rows = q.withoutDeadTables(rows); len(rows) == 0 {
		return nil
	}
	if rows[0].receipt != nil || slices.ContainsFunc(rows, isKept) {
		if _, err := in.returning(); err != nil {
			return err
		}
	}
	rows, repeats := in.withoutRepeats(rows)
	if err := send(ctx, in, rows); err != nil {
		return err
	}
	if rows = q.finishRepeats(ctx, db, in, repeats); len(rows) == 0 {
		return nil
	}
	return send(ctx, in, rows)
}
