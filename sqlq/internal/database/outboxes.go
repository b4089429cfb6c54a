package database

import (
	"context"
	"errors"
	"iter"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// The headers of a message that its outbox resends until a consumer marks it.
const (
	OutboxIDHeader       = "x-settle-outbox-id"
	LegacyOutboxIDHeader = "x-ruststream-outbox-id"
	// OutboxNameHeader holds the name of the id header, if that is not OutboxIDHeader.
	OutboxNameHeader = "x-settle-outbox-header"
)

// An OutboxRecord is the record of a message that its outbox resends. Its methods return sqlq.ErrInFlight, and
// leave tx usable, if another transaction has locked the record.
type OutboxRecord interface {
	// Mark ends the resends.
	Mark(ctx context.Context, tx driver.Execer) error
	// Erase is like Mark, and also removes the message's body, headers and key from the outbox.
	Erase(ctx context.Context, tx driver.Execer) error
}

// An Outbox is what the queues of a database handle ask of its outboxes.
type Outbox struct {
	// Record returns the record of a message in a queue, or nil if the message is not known to be from this outbox.
	Record func(ctx context.Context, ex driver.Execer, queue settle.Place, m *settle.Message) (OutboxRecord, error)
	// SearchForErasure finds the records that match a filter, in tx unless that is nil. finish erases those that
	// were finished. It fails if one of the others has not been erased in the meantime.
	SearchForErasure func(ctx context.Context, tx driver.Execer, f sqlq.JobFilter) (finish func(context.Context) error, err error)
}

type queuedKey struct{}

// WatchQueued returns a context under which each queue table calls queued for the messages that it holds after a
// publish. A relay thus recognizes a table behind a custom publisher. The calls may be concurrent.
func WatchQueued(ctx context.Context, queued func(*settle.Message)) context.Context {
	return context.WithValue(ctx, queuedKey{}, queued)
}

// NoteQueued passes the result of a queue table's publish to the function of [WatchQueued], if ctx has one.
func NoteQueued(ctx context.Context, msgs []settle.Message, result error) {
	queued, ok := ctx.Value(queuedKey{}).(func(*settle.Message))
	if !ok {
		return
	}
	for i, err := range settle.PublishErrors(result, len(msgs)) {
		if err == nil || errors.Is(err, settle.ErrDuplicate) {
			queued(&msgs[i])
		}
	}
}

type outboxes struct{ sync.Map }

// AddOutbox adds an outbox to [Outboxes]. It replaces the one with the same comparable key.
func AddOutbox(db *Database, key any, o Outbox) { StateOf[outboxes](db).Store(key, o) }

// Outboxes yields the outboxes of db, in any order.
func Outboxes(db *Database) iter.Seq[Outbox] {
	return func(yield func(Outbox) bool) {
		StateOf[outboxes](db).Range(func(_, o any) bool { return yield(o.(Outbox)) })
	}
}

// FindRecord asks the outboxes of db for the record of a message. It returns nil if none has one.
func FindRecord(ctx context.Context, db *Database, ex driver.Execer, queue settle.Place, m *settle.Message) (record OutboxRecord, err error) {
	for o := range Outboxes(db) {
		if record, err = o.Record(ctx, ex, queue, m); record != nil || err != nil {
			break
		}
	}
	return record, err
}
