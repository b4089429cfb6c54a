package action

import (
	"slices"

	"github.com/settlemq/settle/sqlq"
)

// Kind is a kind of change.
type Kind string

// The kinds of changes.
const (
	RunNow           = Kind(sqlq.JobRunNow)
	RunAgain         = Kind(sqlq.JobRunAgain)
	SetPriority      = Kind(sqlq.JobSetPriority)
	Cancel           = Kind(sqlq.JobCancel)
	Redrive     Kind = "redrive"
	Delete      Kind = "delete" // of dead letters, on any backend
	Erase       Kind = "erase"  // deletes the jobs of a table in any state but running
)

// Change is what a plan does with its selection.
type Change struct {
	Kind     Kind
	Priority int    // for SetPriority
	To       string // for Redrive; empty means the original queue of each dead letter
	AsOf     string // for RunAgain, as in [sqlq.JobChange]
	DryRun   bool   // Apply changes nothing, and counts as done what it would change
}

// JobAction returns the action that changes jobs.
func (k Kind) JobAction() sqlq.JobAction {
	if k == Erase {
		return sqlq.JobDelete
	}
	return sqlq.JobAction(k)
}

// States returns the states of the jobs that the kind applies to.
func (k Kind) States() []sqlq.JobState {
	switch k {
	case RunNow:
		return []sqlq.JobState{sqlq.JobScheduled, sqlq.JobRetrying}
	case SetPriority:
		return []sqlq.JobState{sqlq.JobReady, sqlq.JobScheduled, sqlq.JobRetrying}
	case Cancel:
		return []sqlq.JobState{sqlq.JobReady, sqlq.JobScheduled, sqlq.JobRetrying, sqlq.JobRunning}
	case Erase:
		return sqlq.JobStates()
	case RunAgain:
		return []sqlq.JobState{sqlq.JobCompleted}
	}
	return []sqlq.JobState{sqlq.JobDead}
}

// Destroys reports whether the kind cannot be undone.
func (k Kind) Destroys() bool { return k == Cancel || k == Delete || k == Erase }

// scan is one search for jobs.
type scan struct {
	state sqlq.JobState // in which it looks
	stay  sqlq.JobState // in which a job must still be when it is changed; empty for any
}

// scans returns the searches that find the selected jobs. A selection of ready jobs and of others that wait
// keeps a job that moves between those states.
func (s Selection) scans(k Kind) (all []scan) {
	states := s.States
	switch {
	case len(states) == 0 && len(s.IDs) > 0:
		for _, state := range k.States() {
			if state == sqlq.JobDead { // it may be in another table
				all = append(all, scan{state, state})
			} else {
				all = append(all, scan{state: state})
			}
		}
		return all
	case len(states) == 0:
		states = []sqlq.JobState{sqlq.JobWaiting}
	}
	has := func(state sqlq.JobState) bool {
		return slices.ContainsFunc(states, func(given sqlq.JobState) bool { return given.Includes(state) })
	}
	mayMove := has(sqlq.JobReady) && (has(sqlq.JobScheduled) || has(sqlq.JobRetrying))
	hasAll := has(sqlq.JobReady) && has(sqlq.JobScheduled) && has(sqlq.JobRetrying)
	skipsReady := k == RunNow && len(s.IDs) == 0 && !s.Failed // they are due already
	var whole sqlq.JobState                                   // one state that stands for several
	switch {
	case hasAll && has(sqlq.JobRunning):
		whole = sqlq.JobUnfinished
	case hasAll && !skipsReady:
		whole = sqlq.JobWaiting
	}
	if whole != "" {
		all = append(all, scan{whole, whole})
	}
	// Ready jobs come last, so that a job that becomes due meanwhile is not missed.
	for _, state := range slices.Backward(sqlq.JobStates()) {
		switch {
		case !has(state), whole != "" && whole.Includes(state), skipsReady && state == sqlq.JobReady:
		case mayMove && sqlq.JobWaiting.Includes(state):
			all = append(all, scan{state, sqlq.JobWaiting})
		default:
			all = append(all, scan{state, state})
		}
	}
	return all
}
