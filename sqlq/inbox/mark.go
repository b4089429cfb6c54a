package inbox

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// mark identifies the row which records that the consumer has handled a message.
type mark struct {
	t  *layout
	id string
}

// markOf returns a delivery's mark. It fails if the message id is missing or cannot be stored.
func (b *Box[T]) markOf(t *layout, d *settle.Delivery) (mark, error) {
	id := d.ID
	from := "set Message.ID when publishing, or set the inbox's Options.Header or Options.ID"
	switch {
	case b.o.ID != nil:
		id = b.o.ID(d)
		from = "Options.ID returned an empty string"
	case b.o.Header != "":
		id = d.Headers.Get(b.o.Header)
		from = fmt.Sprintf("header %q is missing", b.o.Header)
	}
	if id == "" {
		return mark{}, fmt.Errorf("%s: the message has no id, so it cannot be deduplicated: %s", b.store.Source, from)
	}
	if err := t.Misfit(schema.RoleKey, id); err != nil {
		return mark{}, fmt.Errorf("%s: cannot store the message id: %w", b.store.Source, err)
	}
	return mark{t, id}, nil
}

// insertStep returns the step that inserts a mark and stores the number of new rows in touched.
func (b *Box[T]) insertStep(m mark, touched *int64) (driver.Step, error) {
	s, err := b.store.Step(m.t.insert, schema.Args{"consumer": b.o.Consumer, "id": m.id})
	s.Touched = func(n int64) { *touched = n }
	return s, err
}

// exists reports whether a mark exists. It returns an error if the collation matched the mark of
// another message. If latest is true, it ignores the transaction's snapshot.
func (b *Box[T]) exists(ctx context.Context, ex driver.Execer, m mark, latest bool) (bool, error) {
	text := m.t.find
	if latest {
		text = b.db.Dialect.Latest(text)
	}
	var consumer, id string
	found, err := b.store.QueryRow(ctx, ex, text, schema.Args{"consumer": b.o.Consumer, "id": m.id}, &consumer, &id)
	if err == nil && found && (consumer != b.o.Consumer || id != m.id) {
		err = &settle.RefusedError{
			Reason: fmt.Sprintf("column %q or %q, whose collation treats different ids as equal", consumerColumn, idColumn),
			Err:    fmt.Errorf("id %q of consumer %q compares equal to %q of %q", m.id, b.o.Consumer, id, consumer),
		}
	}
	return found && err == nil, err
}

// errMarkDiscarded reports that an INSERT succeeded but the mark does not exist.
var errMarkDiscarded = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that discards the mark"}

// MarkIn marks a delivery's message as handled in the caller's transaction, such as
// postgres.Tx(tx). Use it where [Box.Handle] does not fit, for example in a batch handler. It
// returns false if the message was already handled; just acknowledge it then. If another open
// transaction has marked the message, MarkIn waits for it.
//
// Call MarkIn first in the transaction, roll back on an error, and acknowledge only after a durable
// commit. MarkIn does not apply Options.Keep; call [Box.Purge] periodically.
func (b *Box[T]) MarkIn(ctx context.Context, tx engine.Execer, d *settle.Delivery) (first bool, err error) {
	if tx == nil {
		return false, fmt.Errorf("%s: MarkIn needs a transaction, such as postgres.Tx(tx), but got nil", b.store.Source)
	}
	t, err := b.openIn(ctx, tx)
	if err != nil {
		return false, err
	}
	m, err := b.markOf(t, d)
	if err != nil {
		return false, err
	}
	n, err := b.store.Exec(ctx, tx, t.insert, schema.Args{"consumer": b.o.Consumer, "id": m.id})
	if err == nil && n == 0 {
		var exists bool
		if exists, err = b.exists(ctx, tx, m, true); err == nil && !exists {
			err = errMarkDiscarded
		}
	}
	if err != nil && b.db.Answered(err) {
		b.invalidate() // the table may have changed
	}
	return n > 0, b.store.Explain("marking a message", err)
}
