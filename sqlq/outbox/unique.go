package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file records messages with a unique key. The side table stores the keys, as any queue table
// does. Its row is therefore inserted first, and the record only if that succeeded.

// keyed holds the statements that record a message with a unique key. The key is held while the
// record waits, or for Unique.For.
type keyed struct {
	waiting, timed []string // the last statement of each returns the insert's result
	record         string
	schema.KeyGuards
}

// buildKeyed builds t.keyed, or sets t.errNoKeys if the tables do not support unique keys.
func (t *tables) buildKeyed(ctx context.Context, ex driver.Execer, d schema.Dialect, record, side *schema.Insertion) error {
	switch {
	case t.autoID:
		t.errNoKeys = errors.New("unique keys do not work with database-generated record ids; use a table whose ids are text")
		return nil
	case !t.side.Has(schema.RoleUnique):
		t.errNoKeys = fmt.Errorf("table %q has no column %q; add it, with a unique index on %s and that column", t.side.Name, uniqueColumn, t.side.Group)
		return nil
	}
	apart, err := d.KeepsApart(ctx, ex, t.side)
	if err != nil {
		return err
	}
	if !apart {
		t.errNoKeys = fmt.Errorf("table %q has no unique index on %s and %s; pass the outbox's Migrations to Migrate, or run the SQL that Diff returns", t.side.Name, t.side.Group, uniqueColumn)
		return nil
	}
	reason, err := d.Keyless(ctx, ex, t.side)
	if err != nil {
		return err
	}
	if reason != "" {
		t.errNoKeys = errors.New(reason)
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

// pendingInsert is one message of a Record or Publish call, with the results of its statements.
type pendingInsert struct {
	index   int
	message *settle.Message
	settle.Unique
	args      schema.Args
	texts     []string    // its statements
	resultAt  int         // the index of the statement that sets found; -1 without a key
	guards    [2]string   // run before and after the statements, unless empty
	key       *insert.Row // nil without a key
	found     int         // see [schema.OnceDone]
	noRecord  bool        // no record was inserted
	noSideRow bool        // no side table row was inserted
	discarded error       // see discardError
}

// discardError returns an error if the database silently discarded a message. The relay deletes a side
// table row that is left without its record.
func (b *Box) discardError(ctx context.Context, ex driver.Execer, t *tables, a *pendingInsert, run int) error {
	lost := a.found == schema.OnceKeptOut || a.found < 0 && run >= schema.MaxOnce || a.found == schema.OnceDone && a.noSideRow
	if a.found == schema.OnceDone && a.noRecord && !lost { // a trigger may have inserted it instead
		lost = true
		if err := b.store.Query(ctx, ex, t.exists, a.args, func(driver.Rows) error { lost = false; return nil }); err != nil {
			return b.explain("looking up a record", err)
		}
	}
	if !lost {
		return nil
	}
	return settle.Permanent(schema.KeptOut(b.table.Name))
}

// freeKey frees the key of a discarded message by deleting its side table rows.
func (b *Box) freeKey(ctx context.Context, t *tables, a *pendingInsert) error {
	steps := make([]driver.Step, 0, 2)
	for _, text := range []string{t.orphan, fmt.Sprintf("DELETE FROM %s WHERE %s = %s", t.side.Ref(), t.side.Q(schema.RoleID), t.side.In(schema.RoleID, ":hold_id"))} {
		s, err := b.store.Step(text, a.args)
		if err != nil {
			return err
		}
		steps = append(steps, s)
		if a.For == 0 {
			break
		}
	}
	return b.db.DB.Batch(ctx, steps)
}

// read stores the result of the side table insert.
func (a *pendingInsert) read(rows driver.Rows) (err error) {
	a.found, err = schema.ReadOnce(rows)
	return err
}

// key returns the statements for a message with a unique key, and adds their parameters to args.
func (b *Box) key(t *tables, m *settle.Message, args schema.Args) ([]string, error) {
	u := &m.Unique
	if backend.HoldsKeyWhileWaiting(u) { // even a send that failed may have arrived
		return nil, errors.New("Unique.Scope or Unique.Replace is set, but an outbox cannot see whether a consumer has started a message; publish to a queue table, or remove the setting")
	}
	if u.Scope == settle.UniqueWhileKept {
		return nil, errors.New("Unique.Scope is UniqueWhileKept, but an outbox cannot see how long a job is kept; publish to a queue table, or use Unique.For")
	}
	if t.keyed == nil {
		b.invalidate() // the index may be added before the next call
		return nil, fmt.Errorf("Unique.Key is set, but %w", t.errNoKeys)
	}
	key := destinationKey(m.To, u.Key)
	if err := t.side.Misfit(schema.RoleUnique, key); err != nil {
		return nil, fmt.Errorf("cannot store Unique.Key together with its destination: %w", err)
	}
	args["group"] = stateWaiting
	args["unique"] = key
	args["absent"] = int64(0)
	args["superseded"] = nil
	if u.For == 0 {
		return t.keyed.waiting, nil
	}
	var err error
	args["hold_group"] = schema.HoldGroup(stateWaiting)
	args["hold_for"] = micros(u.For)
	args["hold_id"], err = t.side.Column(schema.RoleID).NewID()
	return t.keyed.timed, err
}

// probe makes messages with a key fail instead of waiting for a lock; see [schema.KeyGuards]. It
// reports whether any message has a key.
func (t *tables) probe(all []*pendingInsert, impatient bool) (keyed bool) {
	for _, a := range all {
		if a.key != nil && !a.duplicate() {
			a.guards[0] = a.key.Guard(t.keyed.KeyGuards, impatient)
			keyed = true
		}
	}
	return keyed
}

// uncommittedKeys returns the error of a publish if [database.UncommittedKeys] finds a key.
func (b *Box) uncommittedKeys(ctx context.Context, tx driver.Execer, t *tables, all []*pendingInsert) error {
	errs := database.UncommittedKeys(ctx, b.db, tx, t.side, t.keyRules, len(all), func(i int) *insert.Row { return all[i].key })
	if errs == nil {
		return nil
	}
	failed := &settle.PublishError{Total: len(all)}
	for i, err := range errs {
		failed.Failed = append(failed.Failed, settle.FailedMessage{Index: i, Err: fmt.Errorf("%s: %w", b.name, err)})
	}
	return failed
}

// pin makes a caller's transaction lock the unsent records with its messages' keys, so that they
// are not sent before it ends.
func (b *Box) pin(ctx context.Context, tx driver.Execer, t *tables, all []*pendingInsert) error {
	var steps []driver.Step
	all = slices.DeleteFunc(slices.Clone(all), func(a *pendingInsert) bool {
		return a.Key == "" || a.For > 0 || a.duplicate() || a.key.Way == insert.Free || t.keyed.Peek == ""
	})
	for len(all) > 0 {
		s, err := b.store.Step(t.keyed.Peek, all[0].args)
		if err != nil {
			return err
		}
		same := all[:1]
		if len(s.Args) == 0 { // it has one answer for all messages
			same = all
		}
		all = all[len(same):]
		s.Rows = func(rows driver.Rows) (err error) {
			var absent, pins int64
			if rows.Next() {
				err = rows.Scan(&absent, &pins)
			}
			for _, a := range same {
				a.args["absent"] = absent
				if pins == 1 {
					a.guards[1] = t.keyed.Pin
				}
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

// resultError returns the errors of messages that were not recorded although every statement succeeded,
// usually because their key is in use. It calls again for a message that has no result yet.
func (b *Box) resultError(ctx context.Context, ex driver.Execer, t *tables, all []*pendingInsert, again func(int) error) error {
	failed := &settle.PublishError{Total: len(all)}
	for _, a := range all {
		var err error
		switch {
		case a.discarded != nil:
			err = fmt.Errorf("%s: recording message %d: %w", b.name, a.index, a.discarded)
		case a.found < 0:
			key, _ := a.args["unique"].(string)
			if err = b.explain("freeing the unique key of an expired record", t.side.FreeExpiredKeys(ctx, ex, schema.StoredKey{Group: stateWaiting, Key: key})); err != nil {
				break
			}
			if err = settle.PublishErrors(again(a.index), 1)[0]; err == nil {
				continue
			}
		case a.found == schema.OnceTaken:
			err = settle.Permanent(fmt.Errorf("%s: %w", b.name, schema.KeyConflict(a.Key, false)))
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
