package database

import (
	"context"
	"sync"

	"github.com/settlemq/settle"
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

// An Outbox returns its record of a message in a queue, or nil.
type Outbox func(ctx context.Context, ex driver.Execer, queue settle.Place, m *settle.Message) (OutboxRecord, error)

type outboxes struct{ sync.Map }

// AddOutbox makes an outbox known to [FindRecord]. It replaces the one with the same comparable key.
func AddOutbox(db *Database, key any, o Outbox) { StateOf[outboxes](db).Store(key, o) }

// FindRecord asks the outboxes of db for the record of a message. It returns nil if none has one.
func FindRecord(ctx context.Context, db *Database, ex driver.Execer, queue settle.Place, m *settle.Message) (record OutboxRecord, err error) {
	for _, o := range StateOf[outboxes](db).Range {
		if record, err = o.(Outbox)(ctx, ex, queue, m); record != nil || err != nil {
			break
		}
	}
	return record, err
}
