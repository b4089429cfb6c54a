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
	id, from := d.ID, "have its publisher set Message.ID, or set Header or ID of the inbox's Options"
	switch {
	case b.o.ID != nil:
		id, from = b.o.ID(d), "Options.ID returned none"
	case b.o.Header != "":
		id, from = d.Headers.Get(b.o.Header), fmt.Sprintf("header %q is not there", b.o.Header)
	}
	if id == "" {
		return mark{}, fmt.Errorf("%s: the message has no id, so that nobody could tell whether it was handled before: %s", b.name, from)
	}
	if err := t.Misfit(engine.RoleKey, id); err != nil {
		return mark{}, fmt.Errorf("%s: the message's id cannot be kept: %w", b.name, err)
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
			Reason: fmt.Sprintf("column %q or %q, whose collation takes one message for another", consumerColumn, idColumn),
			Err:    fmt.Errorf("%q of consumer %q is taken for %q of %q", m.id, b.o.Consumer, id, consumer),
		}
	}
	return found && err == nil, err
}

// errSwallowed says that no mark was written and that there is none.
var errSwallowed = &settle.RefusedError{Reason: "something that swallows the mark: a trigger, rule or policy of the table"}

// MarkIn writes the mark of a delivery's message in a transaction of your own, such as postgres.Tx(tx), for a handler that [Box.Handle]
// does not suit: one of a batch, or with another driver. It returns false if the message was handled before: then there is nothing to do
// but to acknowledge. It waits for a transaction that has just marked it. Call it first in the transaction, acknowledge once that is committed and on the
// disk, and roll back on an error.
func (b *Box[T]) MarkIn(ctx context.Context, tx engine.Execer, d *settle.Delivery) (first bool, err error) {
	if tx == nil {
		return false, fmt.Errorf("%s: MarkIn needs the transaction that the handler writes in, such as postgres.Tx(tx)", b.name)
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
