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

// A Mark ends the resends of a message in a transaction. It returns sqlq.ErrInFlight, and leaves tx usable,
// if another transaction has locked the record.
type Mark func(ctx context.Context, tx driver.Execer) error

// An Outbox returns the mark for a message in a queue, or nil if it has no record of the message.
type Outbox func(ctx context.Context, ex driver.Execer, queue settle.Place, m *settle.Message) (Mark, error)

type outboxes struct{ sync.Map }

// AddOutbox makes an outbox known to [FindMark]. It replaces the one with the same comparable key.
func AddOutbox(db *Database, key any, o Outbox) { StateOf[outboxes](db).Store(key, o) }

// FindMark asks the outboxes of db for the mark of a message. It returns nil if none has one.
func FindMark(ctx context.Context, db *Database, ex driver.Execer, queue settle.Place, m *settle.Message) (mark Mark, err error) {
	for _, o := range StateOf[outboxes](db).Range {
		if mark, err = o.(Outbox)(ctx, ex, queue, m); mark != nil || err != nil {
			break
		}
	}
	return mark, err
}
