package main

import (
	"path"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file states the rule for actions across queues, apart from its implementation: a pattern changes a
// row exactly if a stored fact says what it is.

// observer is a tool with what it knows about consumers.
type observer struct {
	*world
	inService bool
	pattern   string // of queues
}

// A fact is what is stored about a row.
type fact int

const (
	noFact fact = iota
	isJob
	isDeadLetter
)

// consumes reports whether the control table or the tool's process has recorded a consumer of g.
func (o observer) consumes(g *modelGroup) bool { return g.known || o.inService && g.local }

// ownersOf returns the queues that are recorded as dead-lettering into g.
func (o observer) ownersOf(g *modelGroup) []*modelGroup {
	return slices.DeleteFunc(slices.Clone(g.owners), func(owner *modelGroup) bool { return !o.consumes(owner) })
}

// isBoth reports whether g is recorded as a queue and as a dead-letter group.
func (o observer) isBoth(g *modelGroup) bool { return o.consumes(g) && len(o.ownersOf(g)) > 0 }

// factOf returns what is stored about an unfinished row.
func (o observer) factOf(r *modelRow) fact {
	switch g := r.group; {
	case o.isBoth(g):
		return noFact
	case o.consumes(g):
		return isJob
	case len(o.ownersOf(g)) > 0:
		return isDeadLetter
	case o.table.FinalState == "":
		return noFact
	case r.marked:
		return isDeadLetter
	case strings.HasSuffix(g.name, ".dead"), o.table.moves && slices.ContainsFunc(o.groups, o.consumes):
		return noFact
	}
	return isJob
}

func (o observer) matches(name string) bool {
	matched, _ := path.Match(o.pattern, strings.ReplaceAll(name, "/", "-"))
	return matched
}

// changes reports whether an action on the rows in a state changes r, if its filter matches r.
func (o observer) changes(r *modelRow, state sqlq.JobState) bool {
	g := r.group
	switch {
	case r.state == sqlq.JobCompleted:
		return false // running it again adds a row
	case state != sqlq.JobDead:
		return o.factOf(r) == isJob && o.matches(g.name) && r.isIn(state)
	case o.factOf(r) != isDeadLetter:
		return false
	}
	if owners := o.ownersOf(g); len(owners) > 0 {
		return !slices.ContainsFunc(owners, func(owner *modelGroup) bool { return !o.matches(owner.name) })
	}
	return o.matches(strings.TrimSuffix(strings.TrimSuffix(g.name, "-dlq"), ".dead"))
}

// skips reports whether an action on all queues leaves out a row that may be in a state.
func (o observer) skips(state sqlq.JobState) bool {
	for _, r := range o.rows {
		isNoJob := strings.HasSuffix(r.group.name, ".dead") && !o.consumes(r.group)
		if r.state != sqlq.JobCompleted && o.factOf(r) == noFact && (state == sqlq.JobDead || !isNoJob) {
			return true
		}
	}
	return false
}

// hasFailed reports whether r waits for another attempt, if its group is a queue.
func (r *modelRow) hasFailed() bool { return r.state == sqlq.JobRetrying || r.state == dueRetry }

// isIn reports whether r has a state, if its group is a queue. A dead letter or a moved row is then due.
func (r *modelRow) isIn(state sqlq.JobState) bool {
	if r.state == dueRetry || r.state == moved || r.state == sqlq.JobDead {
		return state.Includes(sqlq.JobReady)
	}
	return state.Includes(r.state)
}
