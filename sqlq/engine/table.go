package engine

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// Table is a [sqlq.Table] with the schema that it was found in.
type Table struct {
	sqlq.Table
	home string // the schema that it is in, if it names none and that is known

	db *Database // binds the name to a schema; nil: it is looked up as written
}

// Place returns the schema that the table is in, or "" if its name is not bound to one.
func (t *Table) Place() string { return cmp.Or(t.Schema, t.home) }

// nameOf is a form's name as a program writes it.
func nameOf(f sqlq.Form) string { return strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq.") }

const (
	defaultLease = 30 * time.Second
	minLease     = 100 * time.Millisecond
)

// Role is the purpose of a column.
type Role uint8

// The roles. A new role needs a migration for existing tables; see later in migrations.go.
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

// Columns returns the column name for each role. The name is empty if the table has no such column.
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
		return refuse(source, "Name", "it is empty", "set the table name")
	}
	for _, s := range []string{t.Schema, t.Name, t.GroupValue} {
		if strings.ContainsRune(s, 0) {
			return refuse(source, "Name", "a name contains a NUL byte", "remove it")
		}
	}
	taken := make(map[string]Role, len(columns))
	for i, name := range columns {
		role := Role(i)
		if name == "" {
			if role == RoleID || role == RolePayload && !t.NoPayload {
				return refuse(source, role.String(), "it is empty", "set the column name")
			}
			continue
		}
		if strings.ContainsRune(name, 0) {
			return refuse(source, role.String(), "the name contains a NUL byte", "remove it")
		}
		if other, ok := taken[name]; ok {
			return refuse(source, role.String(), fmt.Sprintf("column %q already has the role %v", name, other), "use a separate column for each role")
		}
		taken[name] = role
	}
	switch {
	case t.NoPayload && t.Payload != "":
		return refuse(source, "NoPayload", fmt.Sprintf("column %q has the role Payload", t.Payload), "set only one of them")
	case t.Group != "" && t.GroupValue == "":
		return refuse(source, "GroupValue", "Group is set without GroupValue", "set GroupValue")
	case t.Group == "" && t.GroupValue != "":
		return refuse(source, "Group", "GroupValue is set without Group", "set Group to the column that holds the queue name")
	}
	f := formOf(t.Form, d, false)
	if f == nil {
		return refuse(source, "Form", fmt.Sprintf("%T is not a form of package sqlq", t.Form), "use Lease{}, AdvisoryLock{} or RowLock{}")
	}
	if err := f.check(t, source); err != nil {
		return err
	}
	if t.Runs && (!t.FIFO || t.Key == "") {
		return refuse(source, "Runs", "it requires a FIFO queue with a Key column", "set FIFO and Key, or remove Runs")
	}
	if t.FIFO {
		switch {
		case t.lease() == 0:
			return refuse(source, "FIFO", "it needs the Lease form", `use Lease, or AdvisoryLock{Key: "{key}"}, which runs one message per key at a time, in no order`)
		case t.Priority != "":
			return refuse(source, "FIFO", "Priority conflicts with FIFO order", "set only one of them")
		}
	}
	return t.checkEvents(source)
}
