package tablejobs

import (
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle/deadletter"
)

// This file decides what each group of a table holds.

// DeadSuffix, appended to a queue's name, is the name of its default dead-letter group.
const DeadSuffix = ".dead"

// Signs is what the rows of a group show about it.
type Signs struct {
	Unfinished bool // it has rows that are not completed
	Live       bool // a row is new, delayed or in flight, which no dead letter is
	Dead       bool // another row has the final state dead
	Unmarked   bool // a row is neither, so it is a due retry or a dead letter without the final state
	Completed  bool // a row is completed; read only if [Groups.NeedsCompleted] says so
}

// mayHaveDeadLetters reports whether a row that was read can be a dead letter.
func (s Signs) mayHaveDeadLetters() bool { return s.Dead || s.Unmarked }

// Group is a group that has rows.
type Group struct {
	Name string
	Kind Kind
	Signs
	// Mixed reports that the group is a queue, but that its rows with the final state dead are dead letters.
	Mixed bool
	// ListedAs is the name that a pattern matches for the group's dead letters: that of their queue if the
	// group is that queue's dead-letter queue, and otherwise Name.
	ListedAs string
	// MayWait reports that the group has a custom name, and signs of a consumer or no known queue. Its dead
	// letters may then be a backlog.
	MayWait bool
	// IsDoubtful reports that the group has signs of a consumer, and that no known queue dead-letters into it.
	IsDoubtful bool
	// IsGuarded reports that [deadletter.Guard] rejects the group as a live queue.
	IsGuarded bool
	// MayBeDead reports that the group's waiting jobs may be dead letters.
	MayBeDead bool
	// IsBacklog reports that no row can be a dead letter, and that no known queue dead-letters into the group.
	IsBacklog bool
}

// HasDeadLetters reports whether the group is known to hold any.
func (g Group) HasDeadLetters() bool { return g.Kind == KindDead && g.Unfinished || g.Mixed && g.Dead }

// Classify returns the groups of a table, sorted by name. found has the signs of each.
func (g Groups) Classify(found map[string]Signs) []Group {
	hasDeadGroup := make(map[string]bool)
	for name := range found {
		if queue, ok := QueueByName(name); ok {
			hasDeadGroup[queue] = true
		}
	}
	var all []Group
	for _, name := range slices.Sorted(maps.Keys(found)) {
		all = append(all, g.classify(name, found, hasDeadGroup[name]))
	}
	g.pair(all)
	return all
}

// classify is the one rule for what a group holds. The table in docs/sql-custom-tables.md follows its cases.
func (g Groups) classify(name string, found map[string]Signs, hasDeadGroup bool) Group {
	one := Group{Name: name, Signs: found[name], ListedAs: name}
	_, hasName := QueueByName(name)
	hasOwner := g.hasOwner(name, found)
	hasConsumer := g.Used[name] || one.Live || one.Completed || hasDeadGroup
	switch {
	case hasName && (hasOwner || one.Dead || g.isDefault(name) || !hasConsumer), g.DeadLetters[name] != "":
		one.Kind = KindDead
	case hasName, g.Used[name]:
		one.Kind = KindQueue
	case hasOwner, one.Dead && !one.Live && !hasDeadGroup:
		one.Kind = KindDead
	case (g.Custom || g.MovesRows) && !g.Named[name]:
		one.Kind = KindUnknown
	}
	one.Mixed = one.Kind == KindQueue && !hasName && !g.Consumed[name]
	one.MayWait = !hasName && (hasConsumer || !hasOwner)
	one.IsDoubtful = !hasOwner && hasConsumer
	one.IsGuarded = !deadletter.IsQueueName(name) && (one.Live || found[name+DeadSuffix].Unfinished)
	one.MayBeDead = hasName && one.Kind == KindQueue && (one.Unmarked || !g.Used[name])
	one.IsBacklog = !hasOwner && one.Live && !one.mayHaveDeadLetters()
	return one
}

// isDefault reports whether a group is named like a default dead-letter group, and has no known consumer.
// Its queue need not be known, because an empty queue leaves no sign in the table.
func (g Groups) isDefault(name string) bool {
	return strings.HasSuffix(name, DeadSuffix) && !g.Used[name]
}

// hasOwner reports whether a known queue dead-letters into a group. A queue that only its rows show is
// assumed to have the default dead-letter group.
func (g Groups) hasOwner(name string, found map[string]Signs) bool {
	queue, _ := QueueByName(name)
	_, hasRows := found[queue]
	hasQueue := name == queue+DeadSuffix && (hasRows || g.Named[queue] || g.Used[queue])
	return hasQueue || g.DeadLetters[name] != "" || len(g.Owners[name]) > 0
}

// NeedsRows reports whether further unfinished rows of a group can change what an action does with it.
func (g Groups) NeedsRows(name string, found map[string]Signs) bool {
	if _, hasName := QueueByName(name); hasName {
		return !g.hasOwner(name, found) && !(g.isDefault(name) && found[name].mayHaveDeadLetters())
	}
	return !g.Used[name]
}

// NeedsSurvey reports whether a list of queues depends on the rows of a group.
func (g Groups) NeedsSurvey(name string) bool {
	_, hasName := QueueByName(name)
	switch {
	case g.Used[name] && g.Origin(name) != "":
		return true
	case hasName:
		return !g.hasOwner(name, nil) && !g.isDefault(name)
	}
	return g.HasFinalState && !g.Used[name]
}

// NeedsCompleted reports whether the completed rows of a group can change how it is classified.
func (g Groups) NeedsCompleted(name string, found map[string]Signs) bool {
	_, hasName := QueueByName(name)
	return !g.Used[name] && hasName != g.hasOwner(name, found)
}

// Origin returns the queue that the dead letters of a group are listed under. It is empty if that is
// unknown, or if several queues share a group that is named after none of them.
func (g Groups) Origin(name string) string {
	queue, _ := QueueByName(name)
	switch owners := g.Owners[name]; {
	case len(owners) == 1:
		return owners[0]
	case len(owners) == 0 && g.DeadLetters[name] != "":
		return g.DeadLetters[name]
	case len(owners) == 0 || slices.Contains(owners, queue):
		return queue
	}
	return ""
}

// pair sets ListedAs. A queue has one dead-letter queue, and a group that is named after it comes first.
func (g Groups) pair(all []Group) {
	paired := make(map[string]bool)
	for _, namedAfterIt := range []bool{true, false} {
		for i, one := range all {
			queue, _ := QueueByName(one.Name)
			origin := g.Origin(one.Name)
			if one.Kind == KindDead && origin != "" && !paired[origin] && namedAfterIt == (origin == queue) {
				paired[origin] = true
				all[i].ListedAs = origin
			}
		}
	}
}
