package batch

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Batch refers to one batch. It is a [settle.Publisher] whose messages become members, so pass it to
// Enqueue or EnqueueMany of a job type. It holds only the id, and is safe for concurrent use.
type Batch struct {
	bs *Batches
	id string
}

// ID returns the batch's id, which [Batches.Batch] takes.
func (b *Batch) ID() string { return b.id }

// Table returns the description of the table that holds the batch's members.
func (b *Batch) Table() sqlq.Table { return b.bs.jobs.Table() }

// Publish adds messages to the batch in one transaction, as a queue's Publish does. A message that
// is skipped as a duplicate, or that replaces a waiting job, does not become a member.
// If a message supersedes a running member of another batch and that member fails, the other batch
// counts it as Dropped. Debouncing never moves a job to another batch. Do not publish members directly
// to a dead-letter queue.
//
// A batch accepts members until it finishes, also after Close, so a running member can add more.
// Otherwise Publish returns [ErrFinished], [ErrCancelled] or [ErrNotFound], marked with
// [settle.Permanent].
func (b *Batch) Publish(ctx context.Context, msgs ...settle.Message) error {
	_, err := b.addAlone(ctx, msgs, func(ctx context.Context, tx engine.Execer, msgs ...settle.Message) ([]sqlq.Receipt, error) {
		return nil, b.bs.jobs.PublishIn(ctx, tx, msgs...)
	})
	return err
}

// Enqueue is like [Batch.Publish], but also returns one receipt per message.
func (b *Batch) Enqueue(ctx context.Context, msgs ...settle.Message) (receipts []sqlq.Receipt, err error) {
	return b.addAlone(ctx, msgs, b.bs.jobs.EnqueueIn)
}

// In returns a publisher that adds members in the caller's transaction, such as postgres.Tx(tx). It
// also implements [sqlq.Enqueuer]. Once it has added a member, the batch cannot finish until the
// transaction ends. Its errors are those of [Batch.Publish] and [engine.Queue.PublishIn].
//
// Transactions that add members do not wait for each other, and neither Close nor Cancel waits for them.
// On PostgreSQL at REPEATABLE READ, adding to a batch that finished after the snapshot fails with a
// serialization error, and the retry returns [ErrFinished].
func (b *Batch) In(tx engine.Execer) settle.Publisher { return txPublisher{b, tx} }

type txPublisher struct {
	b  *Batch
	tx engine.Execer
}

func (p txPublisher) Table() sqlq.Table { return p.b.Table() }

func (p txPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	return p.add(ctx, func(tx engine.Execer) error { return p.b.bs.jobs.PublishIn(ctx, tx, msgs...) })
}

func (p txPublisher) Enqueue(ctx context.Context, msgs ...settle.Message) (receipts []sqlq.Receipt, err error) {
	err = p.add(ctx, func(tx engine.Execer) (err error) {
		receipts, err = p.b.bs.jobs.EnqueueIn(ctx, tx, msgs...)
		return err
	})
	return committed(receipts, len(msgs), err), err
}

func (p txPublisher) add(ctx context.Context, publish func(engine.Execer) error) error {
	return p.b.bs.run(ctx, p.tx, p.b.doing("adding to"), func(s *store) error {
		_, err := s.add(ctx, p.tx, p.b.id, schema.NewID(), publish)
		return err
	})
}

// committed returns the receipts of a call, or n empty ones if the call failed as a whole.
func committed(receipts []sqlq.Receipt, n int, err error) []sqlq.Receipt {
	if fatal(err) != nil {
		return make([]sqlq.Receipt, n)
	}
	return receipts
}

// fatal returns the error for which the transaction of a publish must be rolled back. It is nil if
// only single messages were rejected or skipped.
func fatal(err error) error {
	all, ok := errors.AsType[*settle.PublishError](err)
	if !ok {
		return err
	}
	for _, f := range all.Failed {
		if !settle.IsPermanent(f.Err) && !errors.Is(f.Err, settle.ErrDuplicate) {
			return f.Err
		}
	}
	return nil
}

// insertFunc inserts messages in a transaction. Its receipts may be nil.
type insertFunc func(context.Context, engine.Execer, ...settle.Message) ([]sqlq.Receipt, error)

// addAlone adds members in a transaction of its own. The middleware runs once, however often that
// transaction is retried.
func (b *Batch) addAlone(ctx context.Context, msgs []settle.Message, insert insertFunc) ([]sqlq.Receipt, error) {
	receipts := make([]sqlq.Receipt, len(msgs))
	err := b.bs.db.Through(ctx, b.bs.jobs.Place(), msgs, func(ctx context.Context, msgs []settle.Message) error {
		inserted, err := b.commitMembers(database.WithoutMiddleware(ctx), msgs, insert)
		copy(receipts, inserted)
		return err
	})
	return receipts, err
}

func (b *Batch) commitMembers(ctx context.Context, msgs []settle.Message, insert insertFunc) ([]sqlq.Receipt, error) {
	type result struct {
		receipts []sqlq.Receipt
		added    map[string]int64
		rejected error
	}
	var last result // of the last transaction that reached its commit
	key := schema.NewID()
	err := b.commitOnce(ctx, b.doing("adding to"), key, func(ctx context.Context, s *store, tx engine.Execer) error {
		var r result
		r.added, r.rejected = s.add(ctx, tx, b.id, key, func(tx engine.Execer) (err error) {
			r.receipts, err = insert(ctx, tx, msgs...)
			return err
		})
		if err := fatal(r.rejected); err != nil {
			return err
		}
		last = r
		return nil
	})
	if err != nil {
		return nil, err
	}
	for queue := range last.added {
		b.bs.jobs.WithQueue(queue).Wake()
	}
	return last.receipts, last.rejected
}

// add makes the rows that publish inserts members of a batch, and returns their number by queue.
// key identifies their parts.
func (s *store) add(ctx context.Context, tx engine.Execer, id, key string, publish func(engine.Execer) error) (map[string]int64, error) {
	if err := s.admit(ctx, tx, id); err != nil {
		return nil, err
	}
	return s.addAdmitted(ctx, tx, id, key, publish)
}

// addAdmitted is like add for a batch that cannot finish before tx ends.
func (s *store) addAdmitted(ctx context.Context, tx engine.Execer, id, key string, publish func(engine.Execer) error) (map[string]int64, error) {
	members := &schema.BatchTx{Execer: tx, ID: id, Added: make(map[string]int64)}
	rejected := publish(members)
	if err := s.addParts(ctx, tx, id, key, members.Added); err != nil {
		return nil, cmp.Or(fatal(rejected), err)
	}
	return members.Added, rejected
}

// addParts inserts one part for the members that were added to each queue.
func (s *store) addParts(ctx context.Context, tx engine.Execer, id, key string, added map[string]int64) error {
	var parts []statement
	for queue, n := range added {
		parts = append(parts, s.newPart(id, queue, key, n))
	}
	return s.send(ctx, tx, parts...)
}

func (s *store) newPart(id, queue, key string, added int64) statement {
	return statement{
		text: "INSERT INTO " + s.parts + " (batch_id, queue, part_key, added) VALUES (:id, :queue, :key, :added)",
		args: schema.Args{"id": id, "queue": queue, "key": key, "added": added},
	}
}

// admit keeps a batch from finishing until tx ends, or returns why the batch accepts no members.
// A snapshot may hide a cancellation; the service then cancels the new members.
func (s *store) admit(ctx context.Context, tx engine.Execer, id string) error {
	var state sql.NullString
	found, err := s.queryRow(ctx, tx, s.shared(fmt.Sprintf("SELECT (SELECT b.state FROM %s AS b WHERE b.id = :id) FROM %s", s.batches, s.guard())), schema.Args{"id": id}, &state)
	switch {
	case err != nil:
		return err
	case State(state.String) == Cancelling && found:
		return settle.Permanent(ErrCancelled)
	case found:
		return nil
	}
	if _, err := s.state(ctx, tx, id); err != nil {
		return err
	}
	return settle.Permanent(ErrFinished)
}

// state returns the state of a batch, or ErrNotFound.
func (s *store) state(ctx context.Context, ex engine.Execer, id string) (state State, err error) {
	found, err := s.queryRow(ctx, ex, "SELECT state FROM "+s.batches+" WHERE id = :id", schema.Args{"id": id}, (*string)(&state))
	if err == nil && !found {
		err = settle.Permanent(ErrNotFound)
	}
	return state, err
}

// Close allows the batch to finish once all its members have ended. A closed batch without members
// succeeds. Close does nothing if the batch is no longer open, and returns [ErrNotFound] if it does
// not exist.
func (b *Batch) Close(ctx context.Context) error {
	defer b.bs.announce(database.BatchNotice{ID: b.id})
	return b.bs.runOnPool(ctx, b.doing("closing"), func(ctx context.Context, s *store) error {
		return database.CommitLimited(ctx, s.db, func(tx engine.Execer) error {
			_, err := s.move(ctx, tx, b.id, Closed, Open)
			return err
		})
	})
}

// CloseIn is like [Batch.Close], but runs in the caller's transaction.
func (b *Batch) CloseIn(ctx context.Context, tx engine.Execer) error {
	defer b.bs.announce(database.BatchNotice{ID: b.id, Uncommitted: true})
	return b.bs.run(ctx, tx, b.doing("closing"), func(s *store) error {
		_, err := s.move(ctx, tx, b.id, Closed, Open)
		return err
	})
}

// move sets the state of a batch that is in one of the states from. It returns the resulting state.
func (s *store) move(ctx context.Context, tx engine.Execer, id string, to State, from ...State) (State, error) {
	// COALESCE keeps MySQL from locking a range of the index of states.
	n, err := s.exec(ctx, tx, fmt.Sprintf("UPDATE %s SET state = '%s' WHERE id = :id AND %s", s.batches, to, in("COALESCE(state, '')", from...)), schema.Args{"id": id})
	switch {
	case err != nil:
		return to, err
	case n > 0: // the service needs a moment to finish the batch, which is no stall
		return to, s.addMark(ctx, tx, id, schema.NewID())
	}
	return s.state(ctx, tx, id)
}

// doing names an operation on the batch, for errors.
func (b *Batch) doing(verb string) string { return fmt.Sprintf("%s batch %q", verb, b.id) }
