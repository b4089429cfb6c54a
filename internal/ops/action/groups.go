package action

import (
	"cmp"
	"regexp"
	"slices"
)

// DeadSuffix, appended to a queue's name, is the name of its default dead-letter group.
const DeadSuffix = ".dead"

// Groups is what the control table and this process have recorded about the groups of one table.
type Groups struct {
	// Consumed has the groups that a process has consumed.
	Consumed map[string]bool
	// Declared has the groups that a program has opened as queues, without consuming them.
	Declared map[string]bool
	// Owners has the sorted queues that dead-letter into each group.
	Owners map[string][]string
	// HasRecord reports that the table has the job record. A [Reader] checks the table's columns instead.
	HasRecord bool
	// MovesRows reports that the SQL of a consumer moves finished rows to another group, such as "sent".
	MovesRows bool
}

var deadName = regexp.MustCompile(`(?s)^(.+)[-._](?i:dead|dlq)$`)

// QueueByName returns the queue of a group that has the usual name of a dead-letter group.
func QueueByName(group string) (queue string, ok bool) {
	if match := deadName.FindStringSubmatch(group); match != nil {
		return match[1], true
	}
	return "", false
}

// Origin returns the queue that the dead letters of a group are listed under. It is empty if that is
// unknown, or if several queues share a group that is named after none of them.
func (g Groups) Origin(group string) string {
	queue, _ := QueueByName(group)
	switch owners := g.Owners[group]; {
	case len(owners) == 1:
		return owners[0]
	case len(owners) == 0 || slices.Contains(owners, queue):
		return queue
	}
	return ""
}

// QueueOf is like [Groups.Origin], but never returns "". It picks one of the queues that share a group,
// and returns the group itself if none is known.
func (g Groups) QueueOf(group string) string {
	return cmp.Or(g.Origin(group), cmp.Or(g.Owners[group]...), group)
}

// DeadLettersOf returns the group that a queue is recorded to dead-letter into, or "".
func (g Groups) DeadLettersOf(queue string) string {
	for group, owners := range g.Owners {
		if slices.Contains(owners, queue) {
			return group
		}
	}
	return ""
}
