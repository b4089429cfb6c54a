package action

import (
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file has the rule for selections across queues: a pattern changes a row only if a stored fact says
// what it is. The fact is that its group is recorded as a queue or as a dead-letter group, or else the
// row's final state. Other rows are listed, but are changed only by name.
//
// For example, a consumer of "orders" is recorded, so "*" cancels the rows of "orders" and deletes those of
// "orders.dead". Nothing is recorded about "review". With the job record, "*" deletes its rows that have
// the final state dead, and cancels its other rows. Without the job record, "*" skips "review".

// Rows is a set of the unfinished rows of a group.
type Rows int

// The sets of rows.
const (
	NoRows   Rows = 0
	Marked   Rows = 1 // they have the final state dead
	Unmarked Rows = 2
	AllRows       = Marked | Unmarked
)

// Scope is what a filter selects in one group. For completed jobs, its sets are NoRows or AllRows.
type Scope struct {
	Covered Rows
	Skipped Rows   // the patterns match them, but the filter leaves them out
	Reason  string // for Skipped
}

// Scope returns what the filter selects among the rows of a group that are in a state.
func (f Filter) Scope(group string, state sqlq.JobState) Scope {
	if state == sqlq.JobDead {
		return f.scopeOfDeadLetters(group)
	}
	jobs := AllRows &^ f.deadLetters(group)
	doubted, why := f.doubt(group)
	switch isNamed := f.Names(group); {
	case !f.Selects(group):
		return Scope{}
	case state == sqlq.JobCompleted && (!f.Changes || isNamed || f.HasRecord && !f.isBoth(group)):
		return Scope{Covered: AllRows}
	case state == sqlq.JobCompleted:
		return Scope{AllRows &^ doubted, doubted, why}
	case f.HoldsNoJobs(group) && isNamed && f.Changes:
		return Scope{Skipped: AllRows, Reason: "it holds dead letters"}
	case f.HoldsNoJobs(group):
		return Scope{}
	case isNamed && !f.HasRecord: // a queue may have a name like "purge_dead"
		return Scope{Covered: AllRows}
	case isNamed || !f.Changes:
		return Scope{Covered: jobs}
	}
	return Scope{jobs &^ doubted, doubted, why}
}

func (f Filter) scopeOfDeadLetters(group string) Scope {
	dead := f.deadLetters(group)
	doubted, why := f.doubt(group)
	owners := f.Owners[group]
	queue, isDefault := strings.CutSuffix(group, DeadSuffix)
	switch {
	case !f.SelectsDeadLettersIn(group):
		return Scope{}
	case f.isBoth(group):
		return Scope{Skipped: AllRows, Reason: why}
	case !f.Changes, f.Names(group), isDefault && len(owners) == 0 && f.Names(queue):
		return Scope{Covered: dead}
	case slices.ContainsFunc(owners, func(owner string) bool { return !f.SelectsDeadLettersOf(owner) }):
		return Scope{Skipped: AllRows, Reason: SharedBy(owners)}
	}
	return Scope{dead &^ doubted, doubted, why}
}

// SharedBy is the reason to skip a dead-letter group that has the dead letters of unselected queues.
func SharedBy(owners []string) string { return fmt.Sprintf("the queues %q share it", owners) }

// doubt returns the rows of a group of which no stored fact says what they are, and the reason.
func (g Groups) doubt(group string) (Rows, string) {
	switch {
	case g.isBoth(group):
		return AllRows, "it is recorded both as a queue and as a dead-letter group"
	case g.isRecorded(group):
		return NoRows, ""
	case !g.HasRecord:
		return AllRows, "it is not recorded as a queue or as a dead-letter group"
	case g.HoldsNoJobs(group), g.MovesRows: // SQL that moves a row sets no final state
		return Unmarked, "it is not recorded as a queue or as a dead-letter group, and has rows without a final state"
	}
	return NoRows, ""
}

// deadLetters returns the rows of a group that are listed as dead letters. The others are listed as jobs.
func (g Groups) deadLetters(group string) Rows {
	_, hasName := QueueByName(group)
	switch {
	case g.Consumed[group]:
		return NoRows
	case g.HoldsNoJobs(group):
		return AllRows
	case g.HasRecord:
		return Marked
	case hasName && !g.Declared[group]:
		return AllRows
	}
	return NoRows
}

// HoldsNoJobs reports whether a group has no consumer, and is a recorded or a default dead-letter group.
func (g Groups) HoldsNoJobs(group string) bool {
	return !g.Consumed[group] && (len(g.Owners[group]) > 0 || strings.HasSuffix(group, DeadSuffix))
}

func (g Groups) isRecorded(group string) bool {
	return g.Consumed[group] || len(g.Owners[group]) > 0 || g.Declared[group] && !g.HoldsNoJobs(group)
}

func (g Groups) isBoth(group string) bool { return g.Consumed[group] && len(g.Owners[group]) > 0 }
