package engine

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// uniqueInserts holds the statements that publish messages with a unique key.
type uniqueInserts struct {
	waiting, timed [2][]*schema.Statement // indexed by explicit ID; timed is nil if the table cannot store key holds
}

// newUniqueInserts compiles the statements for unique keys. It returns nil if the table has no
// column for them.
func newUniqueInserts(in *inserts) (*uniqueInserts, error) {
	return compileUniqueInserts(in, schema.DialectOf(in.layout).Once)
}

func compileUniqueInserts(in *inserts, once schema.UniqueInsertFunc) (*uniqueInserts, error) {
	l := in.layout
	if !l.Has(schema.RoleUnique) {
		return nil, nil
	}
	all := &uniqueInserts{}
	for i, withID := range []bool{false, true} {
		var err error
		if all.waiting[i], err = schema.CompileAll(l, once(l, newInsertion(l, withID, true).WithKey(l), nil)); err != nil {
			return nil, err
		}
		if !schema.SupportsHolds(l) {
			continue
		}
		if all.timed[i], err = schema.CompileAll(l, once(l, newInsertion(l, withID, true), in.holdRow())); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// holdRow returns the insertion of the row that holds a key for Unique.For.
func (in *inserts) holdRow() *schema.Insertion {
	if in.ownsHolds {
		return schema.OwnedHoldRow(in.layout)
	}
	return schema.HoldRow(in.layout)
}

// key copies a message's unique key into its row's values.
func (in *inserts) key(v *schema.Values, m *settle.Message) error {
	l := in.layout
	u := &m.Unique
	if err := schema.CheckUnique(m); err != nil {
		return err
	}
	kept := u.Scope == settle.UniqueWhileKept
	switch {
	case u.Key == "":
		return nil
	case in.once == nil:
		return fmt.Errorf("Unique.Key is set, but %w", in.keyless)
	case kept && !in.keeps():
		return errCannotKeep
	case u.For > 0 && in.once.timed[0] == nil:
		return errors.New("Unique.For is set, but the table lacks the Group or RetryAfter column needed to hold the key")
	case u.For == 0 && !kept && m.Expires > 0 && l.LosesKey() == "":
		return errors.New("Unique.Key and Message.Expires are both set, but the table does not show whether an expired message is still running; set Table.Form to Lease")
	}
	v.Unique = &schema.UniqueKey{Key: u.Key}
	if err := l.Misfit(schema.RoleUnique, u.Key); err != nil {
		return fmt.Errorf("cannot store Unique.Key: %w", err)
	}
	if backend.HoldsKeyWhileWaiting(u) {
		return in.scope(v, u)
	}
	v.Unique.HoldFor = schema.Micros(u.For)
	if kept {
		v.Unique = &schema.UniqueKey{Key: schema.KeptKey(u.Key), HoldFor: schema.Micros(schema.KeptFor), Kept: true}
	}
	if v.Unique.HoldFor == 0 {
		return nil
	}
	v.Unique.Group = schema.HoldGroup(v.Group)
	v.Unique.ID = schema.NewID()
	if err := l.Misfit(schema.RoleGroup, v.Unique.Group); err != nil {
		return fmt.Errorf("cannot store the group %q that Unique.For or UniqueWhileKept needs: %w", v.Unique.Group, err)
	}
	return nil
}

// learnKeys adds the statements for unique keys to a new result of readInserts, or else sets keyless.
func (q *Queue) learnKeys(ctx context.Context, db Execer, in *inserts) error {
	l := in.layout
	switch {
	case q.table.Unique == "":
		in.keyless = errors.New("the table has no Unique column; set Table.Unique")
	case !l.Has(schema.RoleUnique):
		in.keyless = fmt.Errorf("the table has no column %q; call Migrate or run the SQL that Diff returns", q.table.Unique)
	default:
		kept, err := schema.DialectOf(l).KeepsApart(ctx, db, l)
		if err != nil {
			return q.db.Dialect.Explain(q.name, fmt.Errorf("checking the unique key index: %w", err))
		}
		if !kept {
			in.keyless = fmt.Errorf("the table has no unique index on exactly %s; call Migrate or run the SQL that Diff returns", strings.Join(l.KeyColumns(), " and "))
			return nil
		}
		if reason, err := schema.DialectOf(l).Keyless(ctx, db, l); err != nil {
			return q.db.Dialect.Explain(q.name, fmt.Errorf("checking support for unique keys: %w", err))
		} else if reason != "" {
			in.keyless = errors.New(reason)
			return nil
		}
		if in.ownsHolds, err = schema.CanOwnHolds(ctx, db, l); err != nil {
			return q.db.Dialect.Explain(q.name, fmt.Errorf("checking the constraints on column %q: %w", l.Headers, err))
		}
		if in.once, err = newUniqueInserts(in); err != nil {
			return err
		}
		clearsSteps, err := mayClearSteps(ctx, db, l)
		if err != nil {
			return q.db.Dialect.Explain(q.name, fmt.Errorf("checking the constraints on column %q: %w", l.Steps, err))
		}
		if in.waiting, err = newWaitingInserts(l, clearsSteps); err != nil {
			return err
		}
		if in.guards, err = compileGuards(l); err != nil {
			return err
		}
	}
	return nil
}

// of returns the statements that insert o.
func (all *uniqueInserts) of(o *outgoing) []*schema.Statement {
	if o.Unique.HoldFor > 0 {
		return all.timed[index(o.ID != nil)]
	}
	return all.waiting[index(o.ID != nil)]
}

// keyed adds the steps that insert a message with a unique key.
func (o *outgoing) keyed(in *inserts, all []Step) []Step {
	for _, st := range in.once.of(o) {
		all = append(all, Step{SQL: st.SQL, Args: st.Args(&o.Values)})
	}
	all[len(all)-1].Rows = func(rows Rows) (err error) {
		o.found, err = schema.ReadOnce(rows)
		return err
	}
	return all
}

// freeExpiredKeys frees the keys of rows that must be inserted again, if expired messages have them.
func (q *Queue) freeExpiredKeys(ctx context.Context, ex Execer, l *schema.Layout, again []outgoing) error {
	var keys []schema.StoredKey
	for i := range again {
		if o := &again[i]; o.Unique != nil && o.Unique.HoldFor == 0 {
			keys = append(keys, schema.StoredKey{Group: o.Group, Key: o.Unique.Key})
		}
	}
	if err := l.FreeExpiredKeys(database.StatementContext(ctx, q.db), ex, keys...); err != nil {
		return q.db.Dialect.Explain(q.name, fmt.Errorf("freeing the unique key of an expired message: %w", err))
	}
	return nil
}

// guards are [KeyGuards] with their compiled statements.
type guards struct {
	schema.KeyGuards
	compiled map[string]*schema.Statement // by text
}

func compileGuards(l *schema.Layout) (g guards, err error) {
	g = guards{KeyGuards: l.KeyGuards(), compiled: make(map[string]*schema.Statement)}
	for _, text := range []string{g.Peek, g.Pin, g.Probe, g.ProbeHold, g.Lock, g.LockHold} {
		if text != "" && err == nil {
			g.compiled[text], err = schema.CompileStatement(schema.DialectOf(l), text)
		}
	}
	return g, err
}

// failUncommitted fails all rows if [database.UncommittedKeys] finds a key, and reports whether it did.
func (q *Queue) failUncommitted(ctx context.Context, tx Execer, in *inserts, rows []outgoing) bool {
	errs := database.UncommittedKeys(ctx, q.db, tx, in.layout, in.rules, len(rows), func(i int) *insert.Row { return rows[i].key })
	for i, err := range errs {
		rows[i].fail(fmt.Errorf("%s: publishing: %w", q.name, err))
	}
	return errs != nil
}

// peek runs Peek for the rows that a caller's transaction is about to insert.
func (in *inserts) peek(ctx context.Context, tx Execer, rows []outgoing) error {
	var steps []Step
	var same []*outgoing // a Peek without parameters has one answer for all rows
	seen := make(map[schema.StoredKey]bool)
	st := in.guards.compiled[in.guards.Peek]
	for i := range rows {
		o := &rows[i]
		if st != nil && o.key != nil && o.key.Kind == insert.Plain && o.key.Way != insert.Free {
			if len(st.Params) == 0 {
				if same = append(same, o); len(same) > 1 {
					continue
				}
			} else if seen[o.key.StoredKey] { // an earlier row may insert it
				continue
			} else {
				seen[o.key.StoredKey] = true
			}
			steps = append(steps, Step{SQL: st.SQL, Args: st.Args(&o.Values), Rows: func(r Rows) error {
				return driver.ScanOne(r, &o.Unique.Absent, &o.pins)
			}})
		}
	}
	if len(steps) == 0 {
		return nil
	}
	err := tx.Batch(ctx, steps)
	for _, o := range same {
		o.Unique.Absent = same[0].Unique.Absent
		o.pins = same[0].pins
	}
	return err
}

// guard adds the statement of the guards that has this text, unless the text is empty.
func (o *outgoing) guard(in *inserts, steps []Step, text string) []Step {
	if text == "" {
		return steps
	}
	st := in.guards.compiled[text]
	return append(steps, Step{SQL: st.SQL, Args: st.Args(&o.Values), Rows: func(Rows) error { return nil }})
}
