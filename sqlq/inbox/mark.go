package inbox

import (
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// mark identifies the row which records that the consumer has handled a message.
type mark struct {
	t  *layout
	id string

	row    database.NumberedRow // nil unless this is the mark of a row; see row_mark.go
	number string               // the row's Delivery.ID
}

// markOf returns a delivery's mark. It fails if the message id is missing or cannot be stored.
func (b *Box[T]) markOf(t *layout, d *settle.Delivery) (mark, error) {
	m := mark{t: t, id: d.ID}
	from := "set Message.ID when publishing, or set the inbox's Options.Header or Options.ID"
	var row database.NumberedRow
	switch {
	case b.o.ID != nil:
		m.id = b.o.ID(d)
		from = "Options.ID returned an empty string"
	case b.o.Header != "":
		m.id = d.Headers.Get(b.o.Header)
		from = fmt.Sprintf("header %q is missing", b.o.Header)
	case d.As(&row):
		if fingerprint, ok := row.Fingerprint(); ok {
			m = mark{t, rowMarkID(d.ID, fingerprint), row, d.ID}
		}
	}
	if m.id == "" {
		return mark{}, fmt.Errorf("%s: the message has no id, so it cannot be deduplicated: %s", b.store.Source, from)
	}
	if err := t.Misfit(schema.RoleKey, m.id); err != nil {
		return mark{}, fmt.Errorf("%s: cannot store the message id: %w", b.store.Source, err)
	}
	return m, nil
}

// inserted holds the numbers of new rows: the mark, and the bare mark of a row.
type inserted [2]int64

// isComplete reports whether every step of insertSteps has inserted its row.
func (n inserted) isComplete(m mark) bool { return n[0] > 0 && (m.row == nil || n[1] > 0) }

// insertSteps returns the steps that insert a mark. They store their results in n.
func (b *Box[T]) insertSteps(m mark, n *inserted) ([]driver.Step, error) {
	texts := []string{m.t.insert}
	if m.row != nil {
		texts = append(texts, m.t.insertBare)
	}
	steps := make([]driver.Step, len(texts))
	for i, text := range texts {
		var err error
		if steps[i], err = b.store.Step(text, schema.Args{"consumer": b.o.Consumer, "id": m.id, "number": m.number}); err != nil {
			return nil, err
		}
		steps[i].Touched = func(touched int64) { n[i] = touched }
	}
	return steps, nil
}

// isFirst reports whether a message is new, after tx has run its insertSteps. It reads in tx, because a proxy
// may send other reads to a replica that lacks the mark. If latest is true, it ignores the snapshot of tx.
func (b *Box[T]) isFirst(ctx context.Context, tx driver.Execer, m mark, n inserted, latest bool) (bool, error) {
	switch {
	case n[0] == 0:
		exists, err := b.exists(ctx, tx, m, latest)
		if err == nil && !exists {
			err = errMarkDiscarded // or the mark was just purged; the next try shows which
		}
		return false, err
	case !n.isComplete(m):
		counts, err := b.bareMarkCounts(ctx, tx, m, latest)
		return err == nil && !counts, err
	}
	return true, nil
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
// commit. MarkIn does not apply Options.Keep; call [Box.Purge] periodically. It returns a
// [*settle.ConfigError] for a delivery of a second queue, unless Options.SameMessages is set.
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
	if queue := d.Place(); queue != (settle.Place{}) {
		if _, err := b.use(t, queue, false); err != nil {
			return false, err
		}
	}
	var n inserted
	steps, err := b.insertSteps(m, &n)
	for i := 0; err == nil && i < len(steps); i++ {
		n[i], err = tx.Exec(ctx, steps[i].SQL, steps[i].Args...)
	}
	if err == nil {
		first, err = b.isFirst(ctx, tx, m, n, true)
	}
	if err != nil && b.db.Answered(err) {
		b.invalidate() // the table may have changed
	}
	return first, b.store.Explain("marking a message", err)
}
