package schema

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
)

// Table is a [sqlq.Table] with the schema that it was found in.
type Table struct {
	sqlq.Table
	home string // the resolved schema, if the table names none

	db catalog // binds the name to a schema; nil: it is looked up as written
}

// Place returns the schema that the table is in, or "" if its name is not bound to one.
func (t *Table) Place() string { return cmp.Or(t.Schema, t.home) }

// nameOf returns the name of a form as it appears in Go code.
func nameOf(f sqlq.Form) string { return strings.TrimPrefix(fmt.Sprintf("%T", f), "sqlq.") }

const (
	defaultLease = 30 * time.Second
	minLease     = 100 * time.Millisecond
)

// Role is the purpose of a column.
type Role uint8

// The roles. A new role needs an entry in AddedRoles, which creates its migration.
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
	RoleSnoozes
	RoleFinalState
	RoleHistory
	RoleResult
	RoleProgress
	RoleSteps
	RoleBatch
	RoleCount
)

// Roles returns every role, in the order of the constants.
func Roles() []Role {
	all := make([]Role, RoleCount)
	for i := range all {
		all[i] = Role(i)
	}
	return all
}

var roleNames = [...]string{
	"ID", "Payload", "Group", "Attempt", "RetryAfter", "LockedUntil", "ProcessedAt", "Priority", "Headers", "Key", "Cause", "CreatedAt", "Unique", "ExpiresAt", "Snoozes",
	"FinalState", "History", "Result", "Progress", "Steps", "Batch",
}

// String returns the name of the Table field.
func (r Role) String() string {
	if int(r) < len(roleNames) {
		return roleNames[r]
	}
	return fmt.Sprintf("role %d", uint8(r))
}

// names returns the field that holds each role's column name.
func (t *Table) names() [RoleCount]*string {
	return [...]*string{
		&t.ID, &t.Payload, &t.Group, &t.Attempt, &t.RetryAfter, &t.LockedUntil, &t.ProcessedAt, &t.Priority, &t.Headers, &t.Key, &t.Cause, &t.CreatedAt, &t.Unique, &t.ExpiresAt, &t.Snoozes,
		&t.FinalState, &t.History, &t.Result, &t.Progress, &t.Steps, &t.Batch,
	}
}

// ColumnName returns the name of the role's column, or "" if the table has no such column.
func (t *Table) ColumnName(r Role) string { return *t.names()[r] }

// Columns returns the column names of the roles up to RoleExpiresAt. The length of the array is
// fixed, so use [Table.ColumnName] for a role that may be a later one.
func (t *Table) Columns() (all [RoleExpiresAt + 1]string) {
	names := t.columns()
	copy(all[:], names[:])
	return all
}

// columns returns the column name for each role.
func (t *Table) columns() (all [RoleCount]string) {
	for r, name := range t.names() {
		all[r] = *name
	}
	return all
}

// SetColumnName names the role's column. An empty name removes the column from the table.
func (t *Table) SetColumnName(r Role, name string) { *t.names()[r] = name }

// LeaseOf returns the lease duration, or 0 for other forms.
func LeaseOf(t *Table) time.Duration {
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

// Validate checks the settings that are independent of the database, and returns the first error.
func Validate(t *Table, source string) error {
	columns := t.columns()
	if t.Name == "" {
		return ConfigError(source, "Name", "it is empty", "set the table name")
	}
	for _, s := range []string{t.Schema, t.Name, t.GroupValue} {
		if strings.ContainsRune(s, 0) {
			return ConfigError(source, "Name", "a name contains a NUL byte", "remove it")
		}
	}
	taken := make(map[string]Role, len(columns))
	for i, name := range columns {
		role := Role(i)
		if name == "" {
			if role == RoleID || role == RolePayload && !t.NoPayload {
				return ConfigError(source, role.String(), "it is empty", "set the column name")
			}
			continue
		}
		if strings.ContainsRune(name, 0) {
			return ConfigError(source, role.String(), "the name contains a NUL byte", "remove it")
		}
		if other, ok := taken[name]; ok {
			return ConfigError(source, role.String(), fmt.Sprintf("column %q already has the role %v", name, other), "use a separate column for each role")
		}
		taken[name] = role
	}
	switch {
	case t.NoPayload && t.Payload != "":
		return ConfigError(source, "NoPayload", fmt.Sprintf("column %q has the role Payload", t.Payload), "set only one of them")
	case t.Group != "" && t.GroupValue == "":
		return ConfigError(source, "GroupValue", "Group is set without GroupValue", "set GroupValue")
	case t.Group == "" && t.GroupValue != "":
		return ConfigError(source, hook.SettingGroup, "GroupValue is set without Group", "set Group to the column that holds the queue name")
	}
	if err := t.checkForm(source); err != nil {
		return err
	}
	switch {
	case t.ClaimAhead < 0:
		return ConfigError(source, "ClaimAhead", fmt.Sprintf("%d is negative", t.ClaimAhead), "use 0 or more")
	case t.ClaimAhead > 0 && LeaseOf(t) == 0:
		return ConfigError(source, "ClaimAhead", "it requires the Lease form", "use Lease, or remove ClaimAhead")
	}
	if t.Runs && (!t.FIFO || t.Key == "") {
		return ConfigError(source, "Runs", "it requires a FIFO queue with a Key column", "set FIFO and Key, or remove Runs")
	}
	if t.FIFO {
		switch {
		case LeaseOf(t) == 0:
			return ConfigError(source, "FIFO", "it needs the Lease form", `use Lease, or AdvisoryLock{Key: "{key}"}, which runs one message per key at a time, in no order`)
		case t.Priority != "":
			return ConfigError(source, "FIFO", "Priority conflicts with FIFO order", "set only one of them")
		}
	}
	if err := t.checkRecord(source); err != nil {
		return err
	}
	return t.checkEvents(source)
}

// QueueKey identifies a queue within a database.
type QueueKey struct{ Schema, Table, Group string }

// KeyOf returns the canonical key of the table's queue.
func KeyOf(t *Table, d Dialect) QueueKey {
	schema, name := d.OneName(t.Schema, t.Name)
	return QueueKey{schema, name, t.GroupValue}
}

func DeadName(letter string) string { return strings.TrimPrefix(letter, tableprefix.DeadLetter) }

// DeadTarget returns the group or table that a DeadLetter value names.
func DeadTarget(t *Table, letter string) (name string, isTable bool) {
	return DeadName(letter), t.Group == "" || strings.HasPrefix(letter, tableprefix.DeadLetter)
}

// DeadKey returns the key of the dead-letter queue that a DeadLetter value names.
func DeadKey(t Table, d Dialect, letter string) QueueKey {
	if name, isTable := DeadTarget(&t, letter); isTable {
		t.Name = name
	} else {
		t.GroupValue = name
	}
	return KeyOf(&t, d)
}
