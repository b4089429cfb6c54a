package outbox

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// markForCancel is the Record of a [database.Outbox]. Its mark is that of a consumer of the queue, so it also stops the
// copies that are already there.
func (b *Box) markForCancel(ctx context.Context, ex driver.Execer, queue settle.Place, msg *settle.Message) (database.OutboxRecord, error) {
	d := &settle.Delivery{ID: msg.ID, Headers: msg.Headers}
	id := b.idOf(d)
	if id == "" {
		return nil, nil
	}
	t, err := b.open(ctx, ex)
	if b.isMissing(ctx, ex, err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if _, err := t.records.Column(schema.RoleID).ParseID(id); err != nil {
		return nil, nil
	}
	m, err := b.markOf(ctx, ex, t, id, b.receiptOf(queue, d))
	if err != nil {
		return nil, err
	}
	foreign, err := b.isForeign(ctx, ex, m, d)
	if err != nil {
		return nil, err
	}
	if !foreign {
		if _, found, err := b.lookUp(ctx, ex, m); err != nil {
			return nil, err
		} else if found {
			return queuedRecord{b, m}, nil
		}
	}
	if purged, err := b.wasPurged(ctx, ex, m, d); !purged {
		return nil, err
	}
	return purgedRecord{}, nil
}

// queuedRecord is the record of a job. It implements [database.OutboxRecord].
type queuedRecord struct {
	b *Box
	m *mark
}

func (r queuedRecord) Mark(ctx context.Context, tx driver.Execer) error {
	b := r.b
	// A handler that has called MarkIn holds the record until it learns of the cancellation.
	lock, err := b.store.Step(b.db.Dialect.NoWait(r.m.t.exists), r.m.args(nil))
	if err != nil {
		return err
	}
	lock.Rows = func(driver.Rows) error { return nil }
	if err = b.db.Within(ctx, tx, []driver.Step{lock}, schema.Fragile, true); err == nil {
		_, err = b.markIn(ctx, tx, r.m)
	} else if b.db.Dialect.Taken(err) {
		return sqlq.ErrInFlight
	}
	return b.explain("marking a record", err)
}

// Erase keeps the marked row, so that consumers skip a copy that is still on its way.
func (r queuedRecord) Erase(ctx context.Context, tx driver.Execer) error {
	before, err := (&erasure{Box: r.b, t: r.m.t}).readByID(ctx, tx, []any{r.m.value}, 0)
	if err != nil {
		return r.b.explain("reading a record", err)
	}
	if err := r.Mark(ctx, tx); err != nil {
		return err
	}
	if err := r.b.deleteHolds(ctx, tx, r.m.t, before); err != nil {
		return r.b.explain("freeing the key of Unique.For", err)
	}
	return r.b.explain("erasing a record", r.b.blank(ctx, tx, r.m.t, []any{r.m.value}))
}
