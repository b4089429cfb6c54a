package outbox

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// markForCancel is a [database.Outbox]. Its mark is that of a consumer of the queue, so it also stops the
// copies that are already there.
func (b *Box) markForCancel(ctx context.Context, ex driver.Execer, queue settle.Place, msg *settle.Message) (database.OutboxRecord, error) {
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
	return queuedRecord{b, m}, nil
}

// erasedBody replaces the body of an erased record. It is JSON, which every payload column accepts.
const erasedBody = `"erased"`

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
	if err := r.Mark(ctx, tx); err != nil {
		return err
	}
	for _, l := range []*schema.Layout{r.m.t.records, r.m.t.side} {
		var set []string
		for _, c := range []struct {
			role  schema.Role
			value string
		}{{schema.RolePayload, erasedBody}, {schema.RoleHeaders, "{}"}, {schema.RoleKey, ""}} {
			switch column := l.Column(c.role); {
			case !l.Has(c.role) || column.ReadOnly:
			case c.role != schema.RolePayload && !column.NotNull:
				set = append(set, l.Q(c.role)+" = NULL")
			case c.role != schema.RoleKey || column.Kind == schema.KindText:
				set = append(set, l.Q(c.role)+" = "+l.In(c.role, r.b.db.Dialect.Literal(c.value)))
			}
		}
		if len(set) == 0 {
			continue
		}
		text := fmt.Sprintf("UPDATE %s SET %s WHERE %s = %s", l.Ref(), strings.Join(set, ", "), l.Q(schema.RoleID), l.In(schema.RoleID, ":id"))
		if _, err := r.b.store.Exec(ctx, tx, text, r.m.args(nil)); err != nil {
			return r.b.explain("erasing a record", err)
		}
	}
	return nil
}
