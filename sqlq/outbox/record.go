package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// priorityHeader keeps Message.Priority until the record is sent.
const priorityHeader = "x-settle-priority"

// emptyBodyHeader keeps whether a body without bytes is nil, which is a tombstone on Kafka. A payload column
// stores both alike. A record without the header has the body that the database returns.
const (
	emptyBodyHeader = "x-settle-empty-body"
	bodyNil         = "nil"
	bodyEmpty       = "empty"
)

// Record writes messages to the outbox in the caller's transaction, such as postgres.Tx(tx) or
// sqlite.Tx(tx). A relay sends them after the commit. Delay and Expires count from now, and an
// expired message is not sent. A message without an ID is sent with its record's id.
//
// If the tables cannot store a message, or a constraint or trigger rejects it, the error is marked
// with [settle.Permanent] and names the message. No message is recorded then, and the transaction
// remains usable. A duplicate with Unique.Tell returns [settle.ErrDuplicate] and does not affect
// the other messages. After any other error, roll back.
func (b *Box) Record(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	if b.invalid != nil || len(msgs) == 0 {
		return b.invalid
	}
	if tx == nil {
		return fmt.Errorf("%s: Record needs a transaction, such as postgres.Tx(tx), but got nil", b.name)
	}
	return b.db.Through(ctx, b.Place(), msgs, func(ctx context.Context, msgs []settle.Message) error { return b.record(ctx, tx, msgs, 1) })
}

// record implements Record. run is the number of this try, starting at 1.
func (b *Box) record(ctx context.Context, tx driver.Execer, msgs []settle.Message, run int) error {
	t, all, err := b.insertions(ctx, tx, msgs)
	if err != nil {
		return err
	}
	tx = database.ForRows(tx, len(all))
	impatient := database.IsImpatient(tx)
	if impatient {
		if err := b.uncommittedKeys(ctx, tx, t, all); err != nil {
			return err
		}
	}
	plan, err := b.planKeys(ctx, tx, !impatient, t, all)
	if err != nil {
		b.invalidate() // the index may have been replaced
		return b.explain("recording messages", err)
	}
	if impatient {
		t.probe(all, true)
	} else if err := b.pin(ctx, tx, t, all); err != nil {
		return err
	}
	wake := b.sideQueue.WakeOnCommit(ctx)
	done, failed, err := b.recordSets(ctx, tx, t, all, wake)
	if done {
		return err
	}
	if inRuns(plan, all) {
		err = database.WithinStages(ctx, b.db, tx, b.recordRuns(ctx, t, arrange(plan, all), wake))
		done, failed, err = b.afterRuns(ctx, plan, all, err, b.db.Refuses(err))
	}
	var of []int
	if !done && err == nil {
		var steps []driver.Step
		if steps, of, err = b.stepsOf(t, all); err != nil {
			return err
		}
		keyed := slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Unique.Key != "" })
		savepoint := keyed || len(msgs) > 1 && t.fragility == schema.Sturdy
		failed.Repeat(func() bool {
			err = b.db.Within(ctx, tx, append(steps, wake...), t.fragility, savepoint)
			return err == nil
		})
	}
	if err != nil {
		switch {
		case database.Blocked(b.db, err):
		case !b.db.Refuses(err):
			b.invalidate() // the tables may have new constraints
		case run < schema.MaxOnce && b.stale(ctx, tx, t, err):
			return b.record(ctx, tx, msgs, run+1)
		}
		return b.insertError(ctx, tx, err, of)
	}
	plan.Finish(func() bool { return true })
	for _, a := range all {
		// The error is not wrapped, because a caller may commit after a permanent error.
		if lost := b.discardError(ctx, tx, t, a, run); lost != nil {
			return fmt.Errorf("%s: recording message %d: %v; roll back", b.name, a.index, lost)
		}
		if a.found == schema.OnceThere {
			schema.NoteSkip(ctx, &msgs[a.index])
		}
	}
	return b.resultError(ctx, tx, t, all, func(i int) error { return b.record(ctx, tx, msgs[i:i+1], run+1) })
}

// PublishIn is [Box.Record] under the name that queues use.
func (b *Box) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	return b.Record(ctx, tx, msgs...)
}

// insertError names the message that caused a database error, and marks a rejection as permanent. of
// is the result of stepsOf.
func (b *Box) insertError(ctx context.Context, ex driver.Execer, err error, of []int) error {
	doing := "recording messages"
	var step *driver.StepError
	if errors.As(err, &step) && step.Index < len(of) {
		doing = fmt.Sprintf("recording message %d", of[step.Index])
	}
	return database.InsertError(ctx, b.db, ex, b.explain(doing, err))
}

// Publisher returns a publisher for callers without a transaction. Its Publish records the messages
// in one durable transaction and wakes this process's relays. Either all messages are recorded or
// none, except that a message which a trigger silently discards fails alone.
//
// Use it instead of the broker's publisher to keep these messages in order with those recorded
// earlier.
func (b *Box) Publisher() settle.Publisher { return publisher{b} }

type publisher struct{ b *Box }

// Publish implements [settle.Publisher].
func (p publisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	if p.b.invalid != nil || len(msgs) == 0 {
		return p.b.invalid
	}
	return p.b.db.Through(ctx, p.b.Place(), msgs, func(ctx context.Context, msgs []settle.Message) error { return p.b.commit(ctx, msgs, 1) })
}

// commit is like record, but uses its own transaction.
func (b *Box) commit(ctx context.Context, msgs []settle.Message, run int) error {
	t, all, err := b.insertions(ctx, b.db.DB, msgs)
	if err != nil {
		return err
	}
	return b.commitSets(ctx, t, all, func(failed *fallback.Group) error { return b.commitEach(ctx, t, all, msgs, run, failed) })
}

// commitEach is like commit for messages that have unique keys or need separate statements. failed is the
// group that it repeats, or nil.
func (b *Box) commitEach(ctx context.Context, t *tables, all []*pendingInsert, msgs []settle.Message, run int, failed *fallback.Group) (err error) {
	plan, _ := b.planKeys(ctx, database.Primary(b.db), false, t, all) // Finish logs the error
	keyed := t.probe(all, false)
	done := false
	if inRuns(plan, all) {
		err = b.commitRuns(ctx, t, plan, all)
		done, failed, err = b.afterRuns(ctx, plan, all, err, database.RepeatsInParts(ctx, b.db, err))
	}
	var of []int
	if !done && err == nil {
		var steps []driver.Step
		if steps, of, err = b.stepsOf(t, all); err != nil {
			return err
		}
		failed.Repeat(func() bool {
			err = b.db.Insert(ctx, keyed, func() []driver.Step { return steps })
			return err == nil
		})
	}
	if err != nil {
		if run < schema.MaxOnce && b.stale(ctx, b.db.DB, t, err) {
			return b.commit(ctx, msgs, run+1)
		}
		return b.insertError(ctx, b.db.DB, err, of)
	}
	b.Wake()
	plan.Finish(func() bool { return true })
	for _, a := range all {
		if a.discarded = b.discardError(ctx, b.db.DB, t, a, run); settle.IsPermanent(a.discarded) && a.Key != "" {
			a.discarded = errors.Join(a.discarded, b.explain("taking back its key", b.freeKey(ctx, t, a)))
		}
	}
	return b.resultError(ctx, b.db.DB, t, all, func(i int) error { return b.commit(ctx, msgs[i:i+1], run+1) })
}

// insertions validates messages against the tables and prepares their inserts.
func (b *Box) insertions(ctx context.Context, ex driver.Execer, msgs []settle.Message) (t *tables, all []*pendingInsert, err error) {
	if t, err = b.open(ctx, ex); err != nil {
		return nil, nil, err
	}
	msgs, err = t.side.PrepareKeys(ctx, ex, msgs, func(m *settle.Message, key string) (string, string) { return stateWaiting, destinationKey(m.To, key) })
	if err != nil {
		b.invalidate()
		return nil, nil, b.explain("looking up unique keys", err)
	}
	if all, err = b.insertionsInto(t, msgs); !settle.IsPermanent(err) || !t.records.Old() {
		return t, all, err
	}
	b.invalidate() // a column may have been widened
	if t, err = b.open(ctx, ex); err != nil {
		return nil, nil, err
	}
	all, err = b.insertionsInto(t, msgs)
	return t, all, err
}

func (b *Box) insertionsInto(t *tables, msgs []settle.Message) (all []*pendingInsert, err error) {
	for i := range msgs {
		m := &msgs[i]
		args, err := b.args(t, m)
		texts := t.insert
		answer := -1
		if err == nil && m.Expires != 0 {
			texts, err = b.expiring(t, m)
		}
		if err == nil {
			err = schema.CheckUnique(m)
		}
		if err == nil && m.Unique.Key != "" {
			texts, err = b.key(t, m, args)
			answer = len(texts) - 1
		}
		if err != nil {
			return nil, settle.Permanent(fmt.Errorf("%s: message %d: %w", b.name, i, err))
		}
		if m.Unique.For > 0 {
			b.linkHold(t, *m, args)
		}
		a := &pendingInsert{index: i, message: m, Unique: m.Unique, args: args, texts: texts, resultAt: answer, found: schema.OnceDone}
		if answer >= 0 {
			a.texts = append(slices.Clip(texts), t.keyed.record)
			a.key = newKeyRow(a)
		}
		all = append(all, a)
	}
	return all, nil
}

// stepsOf returns the steps that record messages, and for each step the index of its message.
func (b *Box) stepsOf(t *tables, all []*pendingInsert) (steps []driver.Step, of []int, err error) {
	for _, a := range all {
		for n := -1; n <= len(a.texts) && !a.duplicate(); n++ {
			s, err := b.stepOf(t, a, n)
			if err != nil {
				return nil, nil, err
			}
			switch {
			case s.SQL == "":
			case n == len(a.texts):
				steps = append(steps, schema.ReleasingLocks(s)...)
			default:
				steps = append(steps, s)
			}
			for len(of) < len(steps) {
				of = append(of, a.index)
			}
		}
	}
	return steps, of, nil
}

// stepOf returns the n-th statement of a message. Its guards, which may be empty, come before the
// first and after the last.
func (b *Box) stepOf(t *tables, a *pendingInsert, n int) (driver.Step, error) {
	if n < 0 || n == len(a.texts) {
		guard := a.guards[min(n+1, 1)]
		if guard == "" {
			return driver.Step{}, nil
		}
		s, err := b.store.Step(guard, a.args)
		s.Rows = func(driver.Rows) error { return nil }
		return s, err
	}
	s, err := b.store.Step(a.texts[n], a.args)
	switch last := n == len(a.texts)-1; {
	case n == a.resultAt:
		s.Rows = a.read
	case !t.countsRows:
	case last && a.resultAt < 0:
		s.Touched = func(n int64) { a.noSideRow = n == 0 }
	case last || a.resultAt < 0:
		s.Touched = func(n int64) { a.noRecord = n == 0 }
	}
	return s, err
}

// expiring returns the statements that record a message which expires.
func (b *Box) expiring(t *tables, m *settle.Message) ([]string, error) {
	if t.expiring == nil {
		b.invalidate() // the column may be added before the next call
		return nil, fmt.Errorf("Message.Expires is set, but table %q has no column %q; pass the outbox's Migrations to Migrate, or run the SQL that Diff returns", t.side.Name, expiresColumn)
	}
	return t.expiring, backend.CheckLifetime(m)
}

// args returns a message's parameters for the statements of [tables.insertion].
func (b *Box) args(t *tables, m *settle.Message) (schema.Args, error) {
	all := *m
	if m.Priority != 0 || len(m.Body) == 0 {
		all.Headers = make(settle.Headers, len(m.Headers)+2)
		maps.Copy(all.Headers, m.Headers)
	}
	if m.Priority != 0 {
		all.Headers[priorityHeader] = m.Priority
	}
	if m.Body == nil {
		all.Headers[emptyBodyHeader] = bodyNil
	} else if len(m.Body) == 0 {
		all.Headers[emptyBodyHeader] = bodyEmpty
	}
	kept, err := schema.EncodeHeaders(&all)
	if err = cmp.Or(err, schema.CheckSize(m.Body, kept)); err != nil {
		return nil, err
	}
	args := schema.Args{
		"to": m.To, "headers": kept, "delay": micros(m.Delay), "expires": nil, "key": nil,
		"payload": b.db.Dialect.Body(t.records.Column(schema.RolePayload), m.Body),
	}
	if m.Key != "" {
		args["key"] = m.Key
	}
	if m.Expires > 0 {
		args["expires"] = micros(m.Expires)
	}
	if !t.autoID {
		if args["id"], err = t.records.Column(schema.RoleID).NewID(); err != nil {
			return nil, err
		}
	}
	return args, t.checkFit(args)
}

// micros converts a duration to microseconds, rounded up. A negative duration becomes 0.
func micros(d time.Duration) int64 {
	return int64((max(d, 0) + time.Microsecond - 1) / time.Microsecond)
}

// checkFit rejects a message that the tables would reject, truncate or alter. It runs before the
// INSERT, because a database error could abort the caller's transaction.
func (t *tables) checkFit(args schema.Args) error {
	for _, part := range [...]struct {
		what string
		role schema.Role
		name string
	}{
		{"To", schema.RoleCause, "to"}, {"Key", schema.RoleKey, "key"}, {"ID or Headers", schema.RoleHeaders, "headers"}, {"Body", schema.RolePayload, "payload"},
	} {
		err := t.records.Misfit(part.role, args[part.name])
		if err == nil && part.role != schema.RoleCause { // in the side table, that role is the reason column
			err = t.side.Misfit(part.role, args[part.name])
		}
		if err != nil {
			return fmt.Errorf("cannot store %s: %w", part.what, err)
		}
	}
	return nil
}
