package outbox

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// markForCancel is a [database.Outbox]. Its mark is that of a consumer of the queue, so it also stops the
// copies that are already there.
func (b *Box) markForCancel(ctx context.Context, ex driver.Execer, queue settle.Place, msg *settle.Message) (database.Mark, error) {
	d := &settle.Delivery{ID: msg.ID, Headers: msg.Headers}
	id := b.idOf(d)
	if id == "" {
		return nil, nil
	}
	t, err := b.open(ctx, ex)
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
	if foreign, err := b.isForeign(ctx, ex, m, d); foreign || err != nil {
		return nil, err
	}
	if _, found, err := b.lookUp(ctx, ex, m); !found || err != nil {
		return nil, err
	}
	return func(ctx context.Context, tx driver.Execer) error {
		// A handler that has called MarkIn holds the record until it learns of the cancellation.
		lock, err := b.store.Step(b.db.Dialect.NoWait(t.exists), m.args(nil))
		if err != nil {
			return err
		}
		lock.Rows = func(driver.Rows) error { return nil }
		if err = b.db.Within(ctx, tx, []driver.Step{lock}, schema.Fragile, true); err == nil {
			_, err = b.markIn(ctx, tx, m)
		} else if b.db.Dialect.Taken(err) {
			return sqlq.ErrInFlight
		}
		return b.explain("marking a record", err)
	}, nil
}
