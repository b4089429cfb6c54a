package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// This file is about keys that one message of a queue has at a time. The table's unique index decides, whoever publishes and
// however many do at once. A key that is held for a time has a row of its own, in a group that nobody consumes: what becomes of the
// message does not matter to it. Consumers delete such rows once their time is over.

// Insertion builds an INSERT of one row.
type Insertion struct {
	Into    string // the table
	Columns []string
	Values  []string
}

// Add adds a quoted column and the expression of its value.
func (i *Insertion) Add(column, value string) {
	i.Columns, i.Values = append(i.Columns, column), append(i.Values, value)
}

// Head returns the statement up to and including the column list.
func (i *Insertion) Head() string {
	return fmt.Sprintf("INSERT INTO %s (%s)", i.Into, strings.Join(i.Columns, ", "))
}

// Row returns the statement in its INSERT ... VALUES form.
func (i *Insertion) Row() string { return i.Head() + " VALUES (" + strings.Join(i.Values, ", ") + ")" }

// Select returns the statement in its INSERT ... SELECT form. from is the rest of the SELECT, such
// as a FROM or WHERE clause.
func (i *Insertion) Select(from string) string {
	return strings.TrimSuffix(i.Head()+" SELECT "+strings.Join(i.Values, ", ")+" "+from, " ")
}

// The results of the last statement of [Dialect.Once]. If it returns no row, it has seen neither
// its own row nor another with the key, and must run again.
const (
	OnceThere   = 0 // a message with the key exists
	OnceDone    = 1 // the row was inserted
	OnceTaken   = 2 // another unique value of the row conflicts
	OnceKeptOut = 3 // the database silently discarded the row

	onceUnseen = -1
)

// MaxOnce is how often the statements of [Dialect.Once] run without a result before the row counts
// as discarded.
const MaxOnce = 5

// KeyColumns returns the quoted columns of the unique key index.
func (l *Layout) KeyColumns() []string {
	if l.Has(RoleGroup) {
		return []string{l.Q(RoleGroup), l.Q(RoleUnique)}
	}
	return []string{l.Q(RoleUnique)}
}

// onces are the statements that publish messages with a key.
type onces struct {
	waiting, timed [2][]*statement // without and with a value for the ID column; timed is nil if the table has no place for the row that holds a key
}

// once makes the statements for messages with a key; nil if the table has no column for that.
func (l *Layout) once() (*onces, error) { return l.onceBy(l.d.Once) }

// onceFunc is [Dialect.Once] or a variant of it.
type onceFunc func(l *Layout, row, hold *Insertion) []string

func (l *Layout) onceBy(once onceFunc) (*onces, error) {
	if !l.Has(RoleUnique) {
		return nil, nil
	}
	all := &onces{}
	for i, withID := range []bool{false, true} {
		var err error
		if all.waiting[i], err = l.compileAll(l.onceTexts(once, l.insertion(withID, true), false)); err != nil {
			return nil, err
		}
		if !l.holds() {
			continue
		}
		if all.timed[i], err = l.compileAll(l.onceTexts(once, l.insertion(withID, true), true)); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (l *Layout) compileAll(texts []string) ([]*statement, error) {
	all := make([]*statement, len(texts))
	for i, text := range texts {
		var err error
		if all[i], err = compile(l.d, text); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// holds reports whether the table has a place for rows that hold keys.
func (l *Layout) holds() bool { return l.Has(RoleUnique) && l.Has(RoleGroup) && l.Has(RoleRetryAfter) }

// hold inserts the row that holds a key for a time. It is no message, and has what a column must have.
func (l *Layout) hold() *Insertion {
	row := &Insertion{Into: l.Ref()}
	if !l.Column(RoleID).Default {
		row.Add(l.Q(RoleID), l.In(RoleID, ":hold_id"))
	}
	row.Add(l.Q(RoleGroup), l.In(RoleGroup, ":hold_group"))
	row.Add(l.Q(RoleRetryAfter), l.d.Later(l.Column(RoleRetryAfter), ":hold_for"))
	if l.Has(RolePayload) && !l.Column(RolePayload).ReadOnly {
		row.Add(l.Q(RolePayload), l.In(RolePayload, l.d.Literal("null"))) // which is JSON, too
	}
	row.Add(l.Q(RoleUnique), l.In(RoleUnique, ":unique"))
	l.dated(row)
	return row
}

// HoldGroup returns the group whose rows hold the timed keys (Unique.For) of a group's messages.
func HoldGroup(group string) string { return group + "/unique" }

// Once returns the statements of [Dialect.Once] for a row with the key :unique in the group :group.
// They may also name :absent, which is 0 unless [KeyGuards].Peek has returned 1. If timed is true,
// a separate row :hold_id in :hold_group holds the key for :hold_for microseconds; see [HoldGroup].
func (l *Layout) Once(row *Insertion, timed bool) []string { return l.onceTexts(l.d.Once, row, timed) }

func (l *Layout) onceTexts(once onceFunc, row *Insertion, timed bool) []string {
	if timed {
		return once(l, row, l.hold())
	}
	with := Insertion{Into: row.Into, Columns: slices.Clone(row.Columns), Values: slices.Clone(row.Values)}
	with.Add(l.Q(RoleUnique), l.In(RoleUnique, ":unique"))
	return once(l, &with, nil)
}

// CheckUnique validates the Unique field of a message, independently of any table.
func CheckUnique(m *settle.Message) error {
	switch u := &m.Unique; {
	case u.Key == "" && u.For != 0:
		return errors.New("Unique.For is set without Unique.Key")
	case u.For < 0:
		return fmt.Errorf("Unique.For %v is negative", u.For)
	case u.Key != "" && u.For == 0 && m.Expires > 0:
		return errors.New("Expires and Unique.Key are set without Unique.For, so an expired message would block its successors; set Unique.For, for example to Expires")
	}
	return nil
}

// key takes the key of a message into the values of its row.
func (in *inserts) key(v *values, m *settle.Message) error {
	l, u := in.layout, &m.Unique
	if err := CheckUnique(m); err != nil {
		return err
	}
	switch {
	case u.Key == "":
		return nil
	case in.once == nil:
		return fmt.Errorf("Unique.Key is set, but %w", in.keyless)
	case u.For > 0 && in.once.timed[0] == nil:
		return errors.New("Unique.For is set, but the table lacks the Group or RetryAfter column needed to hold the key")
	}
	v.unique = &unique{key: u.Key}
	if err := l.Misfit(RoleUnique, u.Key); err != nil {
		return fmt.Errorf("cannot store Unique.Key: %w", err)
	}
	if u.For == 0 {
		return nil
	}
	v.unique.holdFor, v.unique.group, v.unique.id = micros(u.For), HoldGroup(v.group), newID()
	if err := l.Misfit(RoleGroup, v.unique.group); err != nil {
		return fmt.Errorf("cannot store the group %q that Unique.For needs: %w", v.unique.group, err)
	}
	return nil
}

// learnKeys finds out whether the table keeps keys apart, for messages that have one. What it lacks may be there the next time.
func (q *Queue) learnKeys(ctx context.Context, db Execer, in *inserts, msgs []settle.Message) (*inserts, error) {
	if in.once != nil || !slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Unique.Key != "" }) {
		return in, nil
	}
	with, err := q.readInserts(ctx, db)
	if err != nil {
		return nil, err
	}
	l := with.layout
	switch {
	case q.table.Unique == "":
		with.keyless = errors.New("the table has no Unique column; set Table.Unique")
	case !l.Has(RoleUnique):
		with.keyless = fmt.Errorf("the table has no column %q; run the SQL that Diff returns", q.table.Unique)
	default:
		kept, err := l.d.KeepsApart(ctx, db, l)
		if err != nil {
			return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the unique key index: %w", err))
		}
		if !kept {
			with.keyless = fmt.Errorf("the table has no unique index on exactly %s; run the SQL that Diff returns", strings.Join(l.KeyColumns(), " and "))
			return with, nil
		}
		if reason, err := l.d.Keyless(ctx, db, l); err != nil {
			return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking support for unique keys: %w", err))
		} else if reason != "" {
			with.keyless = errors.New(reason)
			return with, nil
		}
		if with.once, err = l.once(); err != nil {
			return nil, err
		}
		if with.guards, err = l.guards(); err != nil {
			return nil, err
		}
		q.mu.Lock()
		q.inserts = with
		q.mu.Unlock()
	}
	return with, nil
}

// of returns the statements that insert o.
func (all *onces) of(o *outgoing) []*statement {
	if o.unique.holdFor > 0 {
		return all.timed[index(o.id != nil)]
	}
	return all.waiting[index(o.id != nil)]
}

// keyed adds the steps that insert a message with a key.
func (o *outgoing) keyed(in *inserts, all []Step) []Step {
	for _, st := range in.once.of(o) {
		all = append(all, Step{SQL: st.sql, Args: st.args(&o.values)})
	}
	all[len(all)-1].Rows = func(rows Rows) (err error) {
		o.found, err = ReadOnce(rows)
		return err
	}
	return all
}

// ReadOnce reads the result of the last statement of [Dialect.Once]. A negative result means that
// the statements must run again.
func ReadOnce(rows Rows) (found int, err error) {
	found = onceUnseen
	for rows.Next() && err == nil {
		err = rows.Scan(&found)
	}
	return found, err
}

const (
	expireAfter = 120    // times Poll
	expireRows  = 10_000 // at once
)

// expire deletes rows that held keys of the queue's messages, once in a while. If that fails it is for the next time: nobody waits for it.
func (s *core) expire(ctx context.Context) {
	if s.texts.expire == nil {
		return
	}
	last, now := s.expired.Load(), int64(time.Since(s.epoch))
	if now-last < int64(s.queue.db.Poll)*expireAfter || !s.expired.CompareAndSwap(last, now) {
		return
	}
	ctx, cancel := s.patient(ctx)
	defer cancel()
	vs := s.values()
	vs.unique, vs.limit = &unique{group: HoldGroup(s.queue.table.GroupValue)}, expireRows
	var n int64
	err := s.run.run(ctx, func(ex Execer) (err error) {
		n, err = s.texts.expire.exec(s.bound(ctx), ex, &vs)
		return err
	})
	if err == nil && n == expireRows { // there may be more: the next call goes on
		s.expired.Store(last)
	}
}
