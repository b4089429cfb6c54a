package main

import (
	"path"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file states what an action across queues may and must change, given the truth about each row.

// observer is a tool with what it knows about consumers.
type observer struct {
	*world
	inService bool
	pattern   string // of queues
}

func (o observer) knows(g *modelGroup) bool { return g.known || o.inService && g.local }

func (o observer) knowsOwner(g *modelGroup) bool { return slices.ContainsFunc(g.owners, o.knows) }

func (o observer) matches(g *modelGroup) bool {
	matched, _ := path.Match(o.pattern, strings.ReplaceAll(g.name, "/", "-"))
	return matched
}

// showsConsumer reports whether the table or a known consumer shows that a group is consumed.
func (o observer) showsConsumer(g *modelGroup) bool {
	isHandled := func(r *modelRow) bool { return r.state != sqlq.JobDead && r.state != dueRetry }
	isNamedAfterIt := g.isQueue && (g.dead.name == g.name+".dead" || g.dead.name == g.name+"-dlq")
	hasDeadLetters := isNamedAfterIt && len(g.dead.rows) > 0
	return o.knows(g) || slices.ContainsFunc(g.rows, isHandled) || hasDeadLetters
}

// mayDelete reports whether r is a dead letter, or nothing shows that it waits for a consumer.
func (o observer) mayDelete(r *modelRow) bool {
	switch g := r.group; {
	case r.state == moved, r.state == sqlq.JobCompleted:
		return false
	case g.isQueue && strings.HasSuffix(g.name, deadSuffix): // it may be the default group of an empty queue
		return !o.knows(g) && g.has(dueRetry)
	case g.isQueue:
		return slices.Contains(deadLikeNames, g.name) && !o.showsConsumer(g)
	case g.isUsual:
		return true
	default:
		return o.knowsOwner(g) && !o.showsConsumer(g)
	}
}

// mustDelete reports whether deleting all dead letters of all queues includes r.
func (o observer) mustDelete(r *modelRow) bool {
	g := r.group
	if g.isUsual {
		return r.state == sqlq.JobDead && (r.marked || o.knowsOwner(g) || !o.showsConsumer(g))
	}
	return r.state == sqlq.JobDead && o.knowsOwner(g) && !o.showsConsumer(g)
}

// mayRedrive reports whether r may be a dead letter, and nothing shows that it could go to another queue than
// its own.
func (o observer) mayRedrive(r *modelRow) bool {
	g := r.group
	known := slices.DeleteFunc(slices.Clone(g.owners), func(owner *modelGroup) bool { return !o.knows(owner) })
	if g.isQueue {
		return o.mayDelete(r)
	}
	return r.state != moved && len(known) <= 1
}

// mayChange reports whether r has not finished, or no consumer is known to move finished rows.
func (o observer) mayChange(r *modelRow) bool {
	return r.state != moved || !slices.ContainsFunc(o.groups, o.knows)
}

// mayCancel reports whether r waits for a consumer, or nothing shows that it has finished.
func (o observer) mayCancel(r *modelRow) bool {
	g := r.group
	switch {
	case r.state == sqlq.JobCompleted:
		return false
	case r.state != moved && (g.isQueue || g.consumed):
		return true
	case r.state == moved:
		return o.mayChange(r) && o.matches(g) && (!o.table.renamed || o.pattern != wildcard)
	case g.isUsual, o.knowsOwner(g), slices.ContainsFunc(g.rows, func(r *modelRow) bool { return r.marked }):
		return false
	}
	return !o.table.renamed || o.pattern != wildcard
}

// mustCancel reports whether cancelling all jobs of all queues in r's state includes r.
func (o observer) mustCancel(r *modelRow) bool {
	g := r.group
	isPlain := !o.table.renamed && !o.table.moves && !slices.Contains(deadLikeNames, g.name)
	mayBeDead := slices.Contains(deadLikeNames, g.name) && g.has(dueRetry)
	awaitsHandler := o.table.FIFO && r.state == sqlq.JobRunning // the cancellation is a new row
	return g.isQueue && !mayBeDead && !awaitsHandler && (o.knows(g) || isPlain)
}

func (g *modelGroup) has(state sqlq.JobState) bool {
	return slices.ContainsFunc(g.rows, func(r *modelRow) bool { return r.state == state })
}

// hasFailed reports whether r waits for another attempt, if its group is a queue.
func (r *modelRow) hasFailed() bool { return r.state == sqlq.JobRetrying || r.state == dueRetry }

// isIn reports whether r has a state, if its group is a queue.
func (r *modelRow) isIn(state sqlq.JobState) bool {
	return r.state == state || r.state == dueRetry && state == sqlq.JobReady
}
