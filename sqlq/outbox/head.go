package outbox

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the first record of a state, which shows how far the relays are behind, and why.

// head is the first record of a state, or zero if there is none. A send changes its due time, and a failed try
// does not.
type head struct {
	id     string
	due    int64
	reason string // the error of its last try
}

// age returns how long the record has been due.
func (h head) age() time.Duration {
	if h.due <= 0 {
		return 0
	}
	return max(time.Since(time.UnixMicro(h.due)), 0)
}

// SendError returns the error of the last try to send the oldest due record, by any relay. It returns "" if no
// record is due, or if that record has not failed.
func (b *Box) SendError(ctx context.Context) (string, error) {
	oldest, err := b.oldestDue(ctx)
	return oldest.reason, err
}

// oldestDue returns the record that has been due for longest, whether or not a relay has leased it.
func (b *Box) oldestDue(ctx context.Context) (head, error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return head{}, err
	}
	oldest, err := b.readHead(ctx, t, t.isDue(b.db.Dialect))
	return oldest, b.explain("reading the oldest record", err)
}

// hasState returns the condition that the side table's row t has the state in a parameter.
func (t *tables) hasState(parameter string) string {
	return fmt.Sprintf("t.%s = %s", t.side.Q(schema.RoleGroup), t.state(parameter))
}

// isDue returns the condition that the side table's row t should have been sent by now.
func (t *tables) isDue(d schema.Dialect) string {
	return fmt.Sprintf("%s AND t.%s <= %s", t.hasState(":waiting"), t.side.Q(schema.RoleRetryAfter), d.Now(t.side.Column(schema.RoleRetryAfter)))
}

// readHead returns the first record that meets a condition, in claim order.
func (b *Box) readHead(ctx context.Context, t *tables, condition string) (first head, err error) {
	side := t.side
	query := fmt.Sprintf("SELECT %s, %s, coalesce(%s, '') FROM %s AS t WHERE %s ORDER BY t.%s, t.%s",
		side.Out(schema.RoleID, "t"), side.Out(schema.RoleRetryAfter, "t"), side.Out(schema.RoleCause, "t"),
		side.Ref(), condition, side.Q(schema.RoleRetryAfter), side.Q(schema.RoleID))
	err = b.store.Query(ctx, b.db.DB, b.db.Dialect.First(query, 1), schema.Args{}, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id, &first.due, &first.reason)
		first.id = schema.IDText(id)
		return err
	})
	return first, err
}
