package admin

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the job record.

// recordRoles are the columns that [storedRecord] reads. Previews read only the first two, and
// the history of running jobs.
var recordRoles = [...]schema.Role{schema.RoleFinalState, schema.RoleProgress, schema.RoleHistory, schema.RoleResult, schema.RoleSteps}

// recordFields returns the end of a select list for [storedRecord], with a leading comma. It is empty
// if the table has no record.
func recordFields(l *schema.Layout, preview bool) (fields string) {
	for i, r := range recordRoles {
		switch {
		case !l.Has(r):
		case preview && r == schema.RoleHistory:
			fields += fmt.Sprintf(", CASE WHEN %s = %d THEN t.%s END", stateCondition(l), sqlq.StateInFlight, l.Q(r))
		case preview && i > 1:
			fields += ", NULL"
		default:
			fields += ", t." + l.Q(r)
		}
	}
	return fields
}

// storedRecord holds the values of recordRoles.
type storedRecord [len(recordRoles)]sql.NullString

// appendDest appends the scan destinations for recordFields.
func (s *storedRecord) appendDest(dest []any, l *schema.Layout) []any {
	for i, r := range recordRoles {
		if l.Has(r) {
			dest = append(dest, &s[i])
		}
	}
	return dest
}

// fill sets the record of a message whose other fields are set.
func (s *storedRecord) fill(info *sqlq.Info, l *schema.Layout) {
	final := sqlq.FinalState(s[0].String)
	progress := s[1]
	history := s[2]
	result := s[3]
	steps := s[4]
	switch completed := !info.Processed.IsZero(); { // a process without the record neither sets nor clears the state
	case info.State == sqlq.StateDead && l.Has(schema.RoleFinalState):
		info.Final = sqlq.FinalDead
	case completed && final != sqlq.FinalDead, !completed && info.State == sqlq.StateElsewhere:
		info.Final = final
	}
	if progress.Valid {
		_ = json.Unmarshal([]byte(progress.String), (*record.Progress)(&info.Progress)) // an unreadable value is no progress
	}
	for _, a := range record.ParseHistory(history.String) {
		info.History = append(info.History, sqlq.Attempt(a))
	}
	if result.Valid {
		info.Result = json.RawMessage(result.String)
	}
	if steps.Valid {
		info.Steps = json.RawMessage(steps.String)
	}
}

// checkFinal validates the Final field of a filter.
func (j *jobs) checkFinal(f sqlq.JobFilter) error {
	switch f.Final {
	case "":
		return nil
	case sqlq.FinalSucceeded, sqlq.FinalDropped, sqlq.FinalCancelled, sqlq.FinalExpired:
		if f.State != sqlq.JobCompleted {
			return schema.ConfigError(j.q.name, "Final", fmt.Sprintf("%s jobs have no final state to select", f.State), "use the state JobCompleted")
		}
	default:
		return schema.ConfigError(j.q.name, "Final", fmt.Sprintf("%q is not a final state of completed jobs", f.Final), "use succeeded, dropped, cancelled or expired")
	}
	if !j.l.Has(schema.RoleFinalState) {
		return fmt.Errorf("%s: cannot list %s jobs: the table has no job record: %w", j.q.name, f.Final, errors.ErrUnsupported)
	}
	return nil
}
