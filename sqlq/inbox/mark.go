package inbox

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is about marks: the row that says that a consumer has handled a message.

// mark is that of one message.
type mark struct {
	t  *layout
	id string
}

// markOf returns the mark that a delivery's message gets, or why there can be none.
func (b *Box[T]) markOf(t *layout, d *settle.Delivery) (mark, error) {
	id, from := d.ID, "set Message.ID when publishing, or set the inbox's Options.Header or Options.ID"
	switch {
	case b.o.ID != nil:
		id, from = b.o.ID(d), "Options.ID returned an empty string"
	case b.o.Header != "":
		id, from = d.Headers.Get(b.o.Header), fmt.Sprintf("header %q is missing", b.o.Header)
	}
	if id == "" {
		return mark{}, fmt.Errorf("%s: the message has no id, so it cannot be deduplicated: %s", b.store.Source, from)
	}
	if err := t.Misfit(schema.RoleKey, id); err != nil {
		return mark{}, fmt.Errorf("%s: cannot store the message id: %w", b.store.Source, err)
	}
	return mark{t, id}, nil
}

// step writes the mark, and tells touched how many rows that were.
func (b *Box[T]) step(m mark, touched *int64) (driver.Step, error) {
	s, err := b.store.Step(m.t.insert, schema.Args{"consumer": b.o.Consumer, "id": m.id})
	s.Touched = func(n int64) { *touched = n }
	return s, err
}

// there reports whether a mark is in the table. It looks at what is written there, and not at what the database takes for the
// same: another message's mark is an error.
func (b *Box[T]) there(ctx context.Context, ex driver.Execer, m mark, latest bool) (bool, error) {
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

// errSwallowed says that no mark was written and that there is none.
var errSwallowed = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that discards the mark"}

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
	t, err := b.find(ctx, tx)
	if err != nil {
		return false, err
	}
	m, err := b.markOf(t, d)
	if err != nil {
		return false, err
	}
	n, err := b.store.Exec(ctx, tx, t.insert, schema.Args{"consumer": b.o.Consumer, "id": m.id})
	if err == nil && n == 0 {
		var there bool
		if there, err = b.there(ctx, tx, m, true); err == nil && !there {
			err = errSwallowed
		}
	}
	if err != nil && b.db.Answered(err) {
		b.forget() // the table may have changed
	}
	return n > 0, b.store.Explain("marking a message", err)
}
