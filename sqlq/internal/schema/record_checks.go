package schema

import (
	"fmt"
	"reflect"
	"slices"

	"github.com/settlemq/settle/internal/format/record"
)

// This file validates the settings and the columns of the job record.

// RecordRoles are the columns of the job record. A layout has all or none of them.
var RecordRoles = []Role{RoleFinalState, RoleHistory, RoleResult, RoleProgress}

// checkRecord rejects a table that asks for the job record and cannot keep it.
func (t *Table) checkRecord(source string) error {
	names := t.columns()
	first := slices.IndexFunc(names[RoleFinalState:], func(name string) bool { return name != "" })
	if first < 0 {
		return nil
	}
	setting := (RoleFinalState + Role(first)).String()
	for _, r := range append(slices.Clone(RecordRoles), RoleAttempt, RoleProcessedAt) {
		if names[r] == "" {
			return ConfigError(source, r.String(), fmt.Sprintf("it is empty, but the job record (%s) requires it", setting), "set the column name, or start from sqlq.Jobs")
		}
	}
	switch {
	case LeaseOf(t) == 0:
		return ConfigError(source, setting, "the job record requires the Lease form, not "+nameOf(t.Form), "use Lease, or start from sqlq.Standard")
	case !reflect.ValueOf(t.Statements).IsZero():
		return ConfigError(source, setting, "custom Statements do not write the job record", "remove Statements, or start from sqlq.Standard")
	}
	return nil
}

// recordBytes is the capacity that each column of the record needs.
var recordBytes = map[Role]int{RoleFinalState: len("cancelled"), RoleHistory: 20 << 10, RoleResult: record.MaxResult, RoleProgress: 2 << 10}

// unusableInRecord is [Layout.unusable] for the columns that come with the job record.
func (l *Layout) unusableInRecord(r Role, c Column) (reason, fix string) {
	_, typed := l.d.(Server) // SQLite stores text in any column
	switch need := recordBytes[r]; {
	case c.NotNull:
		return "is NOT NULL, but must be NULL for a new job", "make it nullable"
	case typed && c.Kind != KindText || c.Kind == KindInteger:
		return fmt.Sprintf("has type %s, but must store text", c.Type), "use the type that Schema returns"
	case c.Length > 0 && c.Length < need:
		return fmt.Sprintf("holds %d characters, but needs %d", c.Length, need), "use the type that Schema returns"
	}
	return "", ""
}
