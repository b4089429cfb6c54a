package schema

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file supports unique keys, which at most one message of a queue has at a time. The table's
// unique index arbitrates between concurrent publishers. A key that is held for a period has its
// own row in a group that is never consumed, so the hold is independent of the message. Consumers
// delete expired holds.

// Insertion builds an INSERT of one row.
type Insertion struct {
	Into    string // the table
	Columns []string
	Values  []string
	// Owner is the column that links a hold to its message, or "". A message that takes over an
	// expired hold overwrites it.
	Owner string
}

// Add adds a quoted column and the expression of its value.
func (i *Insertion) Add(column, value string) {
	i.Columns = append(i.Columns, column)
	i.Values = append(i.Values, value)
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
// its own row nor another that holds the key, and must run again after [Layout.FreeExpiredKeys].
const (
	OnceThere   = 0 // a message with the key exists
	OnceDone    = 1 // the row was inserted
	OnceTaken   = 2 // another unique value of the row conflicts
	OnceKeptOut = 3 // the database silently discarded the row

	OnceUnseen  = -1
	OnceExpired = -4 // a row that meets [Layout.LosesKey] had the key; the same as no row
)

// KeyConflict returns the error for a message with the result [OnceTaken]. named reports that the caller has
// chosen its row id.
func KeyConflict(key string, named bool) error {
	other := "the message conflicts with an existing row in a custom unique index"
	if named {
		other = "Message.ID or another unique value conflicts with an existing row"
	}
	if trimmed := strings.TrimRight(key, " "); trimmed != key {
		return fmt.Errorf("key %q has a trailing space, which the column's collation may ignore, so that it equals %q; remove the space; otherwise %s", key, trimmed, other)
	}
	return fmt.Errorf("key %q: the column's collation makes it equal to an existing key, such as one with a trailing space, or %s", key, other)
}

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

// SupportsHolds reports whether the table can store rows that hold keys.
func SupportsHolds(l *Layout) bool {
	return l.Has(RoleUnique) && l.Has(RoleGroup) && l.Has(RoleRetryAfter)
}

// StoresHolds reports whether the table can store such rows for the layout's own queue.
func StoresHolds(l *Layout) bool {
	return SupportsHolds(l) && l.Misfit(RoleGroup, HoldGroup(l.GroupValue)) == nil
}

// HoldRow returns the insertion of a row that holds a key for a period. The row is not a message
// and has values only for required columns.
func HoldRow(l *Layout) *Insertion {
	row := &Insertion{Into: l.Ref()}
	if !l.Column(RoleID).Default {
		row.Add(l.Q(RoleID), l.In(RoleID, ":hold_id"))
	}
	row.Add(l.Q(RoleGroup), l.In(RoleGroup, ":hold_group"))
	row.Add(l.Q(RoleRetryAfter), l.d.Later(l.Column(RoleRetryAfter), ":hold_for"))
	if l.Has(RolePayload) && !l.Column(RolePayload).ReadOnly {
		row.Add(l.Q(RolePayload), l.In(RolePayload, l.d.Literal("null"))) // also valid JSON
	}
	if l.Has(RoleAttempt) && !l.Column(RoleAttempt).ReadOnly {
		row.Add(l.Q(RoleAttempt), holdAttempt)
	}
	row.Add(l.Q(RoleUnique), l.In(RoleUnique, ":unique"))
	AddTimes(l, row)
	return row
}

// HoldGroup returns the group whose rows hold the timed keys (Unique.For) of a group's messages.
func HoldGroup(group string) string { return group + "/unique" }

// Once returns the statements of [Dialect.Once] for a row with the key :unique in the group :group.
// They may also name :absent, which is 0, [ReservedByKey] or a result of [KeyGuards].Peek. If timed is true,
// a separate row :hold_id in :hold_group holds the key for :hold_for microseconds; see [HoldGroup].
// It has that id even if it takes over an expired hold.
//
// Statements that find an expired message with the key may set its key to :superseded, and report
// [OnceExpired]. That parameter is nil, or the key itself if a later message of the call has the key too.
// The later message would otherwise find the key free, and be stored in place of the earlier one.
func (l *Layout) Once(row *Insertion, timed bool) []string {
	if timed {
		hold := HoldRow(l)
		if !l.Column(RoleID).Default {
			hold.Owner = l.Q(RoleID)
		}
		return l.d.Once(l, row, hold)
	}
	return l.d.Once(l, row.WithKey(l), nil)
}

// WithKey returns a copy of the insertion that also stores the key :unique.
func (i *Insertion) WithKey(l *Layout) *Insertion {
	with := &Insertion{Into: i.Into, Columns: slices.Clone(i.Columns), Values: slices.Clone(i.Values)}
	with.Add(l.Q(RoleUnique), l.In(RoleUnique, ":unique"))
	return with
}

// HasTextKeys reports whether the table has a Unique column, and all of its [Layout.KeyColumns] are text.
func (l *Layout) HasTextKeys() bool {
	return l.Has(RoleUnique) && l.Column(RoleUnique).Kind == KindText && (!l.Has(RoleGroup) || l.Column(RoleGroup).Kind == KindText)
}

// CheckUnique validates the Unique field of a message, independently of any table.
func CheckUnique(m *settle.Message) error {
	if err := backend.CheckUniqueScope(m); err != nil {
		return err
	}
	switch u := &m.Unique; {
	case u.Key == "" && u.For != 0:
		return errors.New("Unique.For is set without Unique.Key")
	case IsPredecessorKey(u.Key):
		return fmt.Errorf("Unique.Key %q is reserved for a superseded message, which is never delivered; use another key", u.Key)
	case u.For < 0:
		return fmt.Errorf("Unique.For %v is negative", u.For)
	}
	return nil
}

// ReadOnce reads the result of the last statement of [Dialect.Once]. A negative result means that
// the statements must run again.
func ReadOnce(rows driver.Rows) (found int, err error) {
	found = OnceUnseen
	for rows.Next() && err == nil {
		err = rows.Scan(&found)
	}
	return found, err
}

// AddTimes adds the insertion time to the row for columns without a default.
func AddTimes(l *Layout, row *Insertion) {
	if c := l.Column(RoleCreatedAt); l.Has(RoleCreatedAt) && !c.Default && !c.ReadOnly {
		row.Add(l.Q(RoleCreatedAt), l.d.Now(c))
	}
}

// UniqueInsertFunc is [Dialect.Once] or a variant of it.
type UniqueInsertFunc func(l *Layout, row, hold *Insertion) []string

// KeyGuards are the statements that run around those of [Dialect.Once]. They name the same
// parameters. All are empty for a database with one writer.
type KeyGuards struct {
	// Peek runs before a caller's transaction inserts a key without a hold. It waits for no lock and
	// returns two numbers: the parameter :absent of Once, and 1 if Pin is to run.
	Peek string
	// Pin takes a shared lock on the waiting message that has the key, and skips one that is running.
	// After that insert, it fails if the message exists only in the transaction's snapshot. It then runs
	// through [ReleasingLocks], because no consumer could claim the locked message.
	Pin string
	// Pinned is the condition that Pin locks a row t.
	Pinned string
	// Probe runs before the insert in a transaction of our own. It makes the transaction fail with
	// an error that [Dialect.Taken] recognizes, instead of waiting for another that holds the key.
	// ProbeHold is the same for a key with a hold.
	Probe, ProbeHold string
	// Lock and LockHold are like Probe and ProbeHold, but also fail if the row of a committed key is
	// locked. They are for the inserts that lock that row: of a key that is held while its message
	// waits, and of a key with a hold. A server that can limit lock waits precisely needs neither.
	Lock, LockHold string
	// Inserted is a FROM clause that has a row if Once has just inserted its own. It is set where a
	// search for a row that was not inserted would lock a gap.
	Inserted string
}

// ReleasingLocks returns steps that run a query in a transaction and release its row locks. InnoDB would keep them.
func ReleasingLocks(query driver.Step) []driver.Step {
	return []driver.Step{{SQL: "SAVEPOINT settle_pin"}, query, {SQL: "ROLLBACK TO SAVEPOINT settle_pin"}, {SQL: "RELEASE SAVEPOINT settle_pin"}}
}

// KeyGuards returns the guards of a table with a Unique column. Pin is limited to rows t that meet
// the further conditions.
func (l *Layout) KeyGuards(conditions ...string) KeyGuards {
	d, ok := l.d.(KeyGuarder)
	if !ok {
		return KeyGuards{}
	}
	waiting := l.HoldsKey()
	if c, ok := l.found[FirstOf(l.LockedUntil, l.leased)]; ok { // a lock would hold up the renewal
		free := fmt.Sprintf("t.%s IS NULL OR t.%[1]s <= %s", l.d.Quote(c.Name), l.d.Now(c))
		if CanMark(l) {
			free += " OR " + Marked(l, "t.")
		}
		waiting += " AND (" + free + ")"
	}
	for _, c := range conditions {
		waiting += " AND " + c
	}
	guards := d.KeyGuards(l, waiting)
	guards.Pinned = waiting
	return guards
}

// HasKey returns the condition that a row t has the key :unique in the group that the parameter
// names.
func (l *Layout) HasKey(group string) string {
	same := fmt.Sprintf("t.%s = %s", l.Q(RoleUnique), l.In(RoleUnique, ":unique"))
	if l.Has(RoleGroup) {
		same += fmt.Sprintf(" AND t.%s = %s", l.Q(RoleGroup), l.In(RoleGroup, group))
	}
	return same
}

// LeaseColumn returns the quoted LockedUntil column whatever the form, or "" if there is none.
func LeaseColumn(l *Layout) string {
	if name := FirstOf(l.LockedUntil, l.leased); name != "" {
		return l.d.Quote(name)
	}
	return ""
}
