package inbox

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file is about marks: the row that says that a consumer has handled a message.

// mark is that of one message.
type mark struct {
	t  *table
	id string
}

// mark is the step that writes a mark. It touches no row if there is one.
func (t *table) mark(d engine.Dialect, consumer, id string) (engine.Step, error) {
	text, values, err := engine.Bind(d, t.insert, marked(consumer, id))
	return engine.Step{SQL: text, Args: values}, err
}

// markOf returns the mark that a delivery's message gets, or why there can be none.
func (b *Box[T]) markOf(t *table, d *settle.Delivery) (mark, error) {
	id, from := d.ID, "set Message.ID when publishing, or set the inbox's Options.Header or Options.ID"
	switch {
	case b.o.ID != nil:
		id, from = b.o.ID(d), "Options.ID returned an empty string"
	case b.o.Header != "":
		id, from = d.Headers.Get(b.o.Header), fmt.Sprintf("header %q is missing", b.o.Header)
	}
	if id == "" {
		return mark{}, fmt.Errorf("%s: the message has no id, so it cannot be deduplicated: %s", b.name, from)
	}
	if err := t.Misfit(engine.RoleKey, id); err != nil {
		return mark{}, fmt.Errorf("%s: cannot store the message id: %w", b.name, err)
	}
	return mark{t, id}, nil
}

// step writes the mark, and tells touched how many rows that were.
func (b *Box[T]) step(m mark, touched *int64) (engine.Step, error) {
	s, err := m.t.mark(b.db.Dialect, b.o.Consumer, m.id)
	s.Touched = func(n int64) { *touched = n }
	return s, err
}

// there reports whether a mark is in the table. It looks at what is written there, and not at what the database takes for the
// same: another message's mark is an error.
func (b *Box[T]) there(ctx context.Context, ex engine.Execer, m mark, latest bool) (bool, error) {
	text := m.t.find
	if latest {
		text = b.db.Dialect.Latest(text)
	}
	text, values, err := engine.Bind(b.db.Dialect, text, marked(b.o.Consumer, m.id))
	if err != nil {
		return false, err
	}
	rows, err := ex.Query(ctx, text, values...)
	if err != nil {
		return false, err
	}
	var consumer, id string
	found := rows.Next()
	if found {
		err = rows.Scan(&consumer, &id)
	}
	err = errors.Join(err, rows.Err(), rows.Close())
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
		return false, fmt.Errorf("%s: MarkIn needs a transaction, such as postgres.Tx(tx), but got nil", b.name)
	}
	t, err := b.find(ctx, tx)
	if err != nil {
		return false, err
	}
	m, err := b.markOf(t, d)
	if err != nil {
		return false, err
	}
	s, err := b.step(m, new(int64))
	if err != nil {
		return false, err
	}
	n, err := tx.Exec(ctx, s.SQL, s.Args...)
	if err == nil && n == 0 {
		var there bool
		if there, err = b.there(ctx, tx, m, true); err == nil && !there {
			err = errSwallowed
		}
	}
	if err != nil && b.db.Answered(err) {
		b.forget() // the table may have changed
	}
	return n > 0, b.explain("marking a message", err)
}

func marked(consumer, id string) engine.Args {
	return engine.Args{"consumer": consumer, "id": id, "now": nowMicros()}
}
