package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is about messages with a unique key. The side table keeps the keys, as any queue table does: its row comes first then, and
// the record only if that was taken.

// keyed are the statements that record a message with a key, which is held as long as its record waits, or for a time.
type keyed struct {
	waiting, timed []string // the last of them returns what became of the row in the side table
	record         string
	schema.KeyGuards
}

// keys makes the statements about keys, or says why there are none.
func (t *tables) keys(ctx context.Context, ex driver.Execer, d schema.Dialect, record, side *schema.Insertion) error {
	switch {
	case t.counted:
		t.keyless = errors.New("unique keys do not work with database-generated record ids; use a table whose ids are text")
		return nil
	case !t.side.Has(schema.RoleUnique):
		t.keyless = fmt.Errorf("table %q has no column %q; add it, with a unique index on %s and that column", t.side.Name, uniqueColumn, t.side.Group)
		return nil
	}
	apart, err := d.KeepsApart(ctx, ex, t.side)
	if err != nil {
		return err
	}
	if !apart {
		t.keyless = fmt.Errorf("table %q has no unique index on %s and %s; run the SQL that Diff returns", t.side.Name, t.side.Group, uniqueColumn)
		return nil
	}
	reason, err := d.Keyless(ctx, ex, t.side)
	if err != nil {
		return err
	}
	if reason != "" {
		t.keyless = errors.New(reason)
		return nil
	}
	// A record that was sent is not pinned: the lock would only hold up its consumer's mark.
	guards := t.side.KeyGuards("t." + t.side.Q(schema.RoleAttempt) + " <= 1")
	inserted := fmt.Sprintf("FROM %s AS t WHERE t.%s = %s", t.side.Ref(), t.side.Q(schema.RoleID), t.side.In(schema.RoleID, ":id"))
	t.keyed = &keyed{
		waiting: t.side.Once(side, false), timed: t.side.Once(side, true),
		record: record.Select(cmp.Or(guards.Inserted, inserted)), KeyGuards: guards,
	}
	return nil
}

// asked is a message on its way, and what its statements told of it.
type asked struct {
	index int
	settle.Unique
	args   schema.Args
	texts  []string  // its statements
	answer int       // the index of the one that returns found; -1: it has no key
	guards [2]string // run before and after them; empty: none
	found  int       // see [schema.OnceDone]
	unkept bool      // no record was inserted
	unsent bool      // nor a row in the side table
	lost   error     // see keptOut
}

// keptOut returns the error of a message that the database keeps out, in silence. A row in the side table that has no record the relay takes away.
func (b *Box) keptOut(ctx context.Context, ex driver.Execer, t *tables, a *asked, run int) error {
	lost := a.found == schema.OnceKeptOut || a.found < 0 && run >= schema.MaxOnce || a.found == schema.OnceDone && a.unsent
	if a.found == schema.OnceDone && a.unkept && !lost { // a trigger may have put the record there itself
		lost = true
		if err := b.store.Query(ctx, ex, t.there, a.args, func(driver.Rows) error { lost = false; return nil }); err != nil {
			return b.explain("looking up a record", err)
		}
	}
	if !lost {
		return nil
	}
	return settle.Permanent(schema.KeptOut(b.table.Name))
}

// unkey has a message that is kept out hold no key: what it has in the side table goes.
func (b *Box) unkey(ctx context.Context, t *tables, a *asked) error {
	steps := make([]driver.Step, 0, 2)
	for _, text := range []string{t.orphan, fmt.Sprintf("DELETE FROM %s WHERE %s = %s", t.side.Ref(), t.side.Q(schema.RoleID), t.side.In(schema.RoleID, ":hold_id"))} {
		s, err := b.store.Step(text, a.args)
		if err != nil {
			return err
		}
		if steps = append(steps, s); a.For == 0 {
			break
		}
	}
	return b.db.DB.Batch(ctx, steps)
}

// read notes what became of the message's row.
func (a *asked) read(rows driver.Rows) (err error) {
	a.found, err = schema.ReadOnce(rows)
	return err
}

// key adds to args what the statements about the message's key name, and returns those statements.
func (b *Box) key(t *tables, m *settle.Message, args schema.Args) ([]string, error) {
	u := &m.Unique
	if lifetime.WhileWaiting(u) { // even a send that failed may have arrived
		return nil, errors.New("Unique.Scope or Unique.Replace is set, but an outbox cannot see whether a consumer has started a message; publish to a queue table, or remove the setting")
	}
	if t.keyed == nil {
		b.forget() // it may be there the next time
		return nil, fmt.Errorf("Unique.Key is set, but %w", t.keyless)
	}
	key := destinationKey(m.To, u.Key)
	if err := t.side.Misfit(schema.RoleUnique, key); err != nil {
		return nil, fmt.Errorf("cannot store Unique.Key together with its destination: %w", err)
	}
	args["group"], args["unique"], args["absent"] = stateWaiting, key, int64(0)
	if u.For == 0 {
		return t.keyed.waiting, nil
	}
	var err error
	args["hold_group"], args["hold_for"] = schema.HoldGroup(stateWaiting), micros(u.For)
	args["hold_id"], err = t.side.Column(schema.RoleID).NewID()
	return t.keyed.timed, err
}

// probe has messages with a key fail instead of waiting in the database, see [schema.KeyGuards].
func (t *tables) probe(all []*asked) (keyed bool) {
	for _, a := range all {
		switch {
		case a.Key == "":
			continue
		case a.For > 0:
			a.guards[0] = t.keyed.ProbeHold
		default:
			a.guards[0] = t.keyed.Probe
		}
		keyed = true
	}
	return keyed
}

// pin has a caller's transaction hold back the unsent records that have its messages' keys.
func (b *Box) pin(ctx context.Context, tx driver.Execer, t *tables, all []*asked) error {
	var steps []driver.Step
	for _, a := range all {
		if a.Key == "" || a.For > 0 || t.keyed.Peek == "" {
			continue
		}
		s, err := b.store.Step(t.keyed.Peek, a.args)
		if err != nil {
			return err
		}
		s.Rows = func(rows driver.Rows) (err error) {
			var absent, pins int64
			if rows.Next() {
				err = rows.Scan(&absent, &pins)
			}
			if a.args["absent"] = absent; pins == 1 {
				a.guards[1] = t.keyed.Pin
			}
			return err
		}
		steps = append(steps, s)
	}
	if len(steps) == 0 {
		return nil
	}
	return b.explain("looking up unique keys", tx.Batch(ctx, steps))
}

// taken returns what the caller is to hear of messages that were not recorded, though nothing failed, mostly because their key is taken. again
// records one anew.
func (b *Box) taken(all []*asked, total int, again func(int) error) error {
	failed := &settle.PublishError{Total: total}
	for _, a := range all {
		var err error
		switch {
		case a.lost != nil:
			err = fmt.Errorf("%s: recording message %d: %w", b.name, a.index, a.lost)
		case a.found < 0:
			if err = settle.PublishErrors(again(a.index), 1)[0]; err == nil {
				continue
			}
		case a.found == schema.OnceTaken:
			err = settle.Permanent(fmt.Errorf("%s: key %q: the column's collation makes it equal to an existing key, for example by ignoring trailing spaces", b.name, a.Key))
		case a.found != schema.OnceDone && a.Tell:
			err = fmt.Errorf("%s: key %q: %w", b.name, a.Key, settle.ErrDuplicate)
		default:
			continue
		}
		failed.Failed = append(failed.Failed, settle.FailedMessage{Index: a.index, Err: err})
	}
	if len(failed.Failed) == 0 {
		return nil
	}
	return failed
}
