package engine

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// Table is the user's table with what follows from it.
type Table struct {
	sqlq.Table
	home string // the schema that it is in, if it names none and that is known

	db *Database // binds the name to a schema; nil: it is looked up as written
}

// Place is the schema that the table is in; empty: where its name leads.
func (t *Table) Place() string { return cmp.Or(t.Schema, t.home) }

// nameOf is a form's name as a program writes it.
func nameOf(f sqlq.Form) string { return strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq.") }

const (
	defaultLease = 30 * time.Second
	minLease     = 100 * time.Millisecond
)

// Role is what a column of a table is for.
type Role uint8

// The roles. The column of a new one comes to tables that are there by a migration: see later in migrations.go.
const (
	RoleID Role = iota
	RolePayload
	RoleGroup
	RoleAttempt
	RoleRetryAfter
	RoleLockedUntil
	RoleProcessedAt
	RolePriority
	RoleHeaders
	RoleKey
	RoleCause
	RoleCreatedAt
	RoleUnique
	RoleExpiresAt
	roleCount
)

var roleNames = [...]string{
	"ID", "Payload", "Group", "Attempt", "RetryAfter", "LockedUntil", "ProcessedAt", "Priority", "Headers", "Key", "Cause", "CreatedAt", "Unique", "ExpiresAt",
}

// String returns the name of the Table field.
func (r Role) String() string {
	if int(r) < len(roleNames) {
		return roleNames[r]
	}
	return fmt.Sprintf("role %d", uint8(r))
}

// names are where each role has the name of its column.
func (t *Table) names() [roleCount]*string {
	return [...]*string{
		&t.ID, &t.Payload, &t.Group, &t.Attempt, &t.RetryAfter, &t.LockedUntil, &t.ProcessedAt, &t.Priority, &t.Headers, &t.Key, &t.Cause, &t.CreatedAt, &t.Unique, &t.ExpiresAt,
	}
}

// Columns returns the column of each role, empty if the table has none.
func (t *Table) Columns() (all [roleCount]string) {
	for r, name := range t.names() {
		all[r] = *name
	}
	return all
}

// drop takes a role's column from the table.
func (t *Table) drop(r Role) { *t.names()[r] = "" }

// lease returns how long a claim holds; 0 if the form is another.
func (t *Table) lease() time.Duration {
	l, ok := t.Form.(sqlq.Lease)
	switch {
	case !ok:
		return 0
	case l.For == 0:
		return defaultLease
	default:
		return l.For
	}
}

// check returns the first reason why no database could serve the table.
func (t *Table) check(d Dialect, source string) error {
	columns := t.Columns()
	if t.Name == "" {
		return refuse(source, "Name", "it is empty", "name the table")
	}
	for _, s := range []string{t.Schema, t.Name, t.GroupValue} {
		if strings.ContainsRune(s, 0) {
			return refuse(source, "Name", "a name holds a NUL byte", "take it out")
		}
	}
	taken := make(map[string]Role, len(columns))
	for i, name := range columns {
		role := Role(i)
		if name == "" {
			if role == RoleID || role == RolePayload && !t.NoPayload {
				return refuse(source, role.String(), "it is empty", "name the column")
			}
			continue
		}
		if strings.ContainsRune(name, 0) {
			return refuse(source, role.String(), "the name holds a NUL byte", "take it out")
		}
		if other, ok := taken[name]; ok {
			return refuse(source, role.String(), fmt.Sprintf("column %q has the role %v already", name, other), "give each role a column of its own")
		}
		taken[name] = role
	}
	switch {
	case t.NoPayload && t.Payload != "":
		return refuse(source, "NoPayload", fmt.Sprintf("column %q has the role Payload", t.Payload), "leave one of them out")
	case t.Group != "" && t.GroupValue == "":
		return refuse(source, "GroupValue", "the table has a Group column and this queue no value in it", "set GroupValue")
	case t.Group == "" && t.GroupValue != "":
		return refuse(source, "Group", "GroupValue is set and no column takes it", "name the Group column")
	}
	f := formOf(t.Form, d, false)
	if f == nil {
		return refuse(source, "Form", fmt.Sprintf("%T is none of package sqlq's", t.Form), "use Lease{}, AdvisoryLock{} or RowLock{}")
	}
	if err := f.check(t, source); err != nil {
		return err
	}
	if t.Runs && (!t.FIFO || t.Key == "") {
		return refuse(source, "Runs", "it is about the keys of a FIFO queue", "set FIFO and name the Key column, or leave Runs out")
	}
	if t.FIFO {
		switch {
		case t.lease() == 0:
			return refuse(source, "FIFO", "it needs the Lease form", `use Lease, or AdvisoryLock{Key: "{key}"}, which works on one row a key at a time, in no order`)
		case t.Priority != "":
			return refuse(source, "FIFO", "Priority changes the order that FIFO keeps", "leave one of them out")
		}
	}
	return t.checkEvents(source)
}
