package action

import (
	"fmt"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// Table is many queues of a table that has a Group column.
type Table struct {
	// Jobs is any queue of the table. It must be a [tablejobs.Source].
	Jobs sqlq.Browser
	// Groups says what the groups of the table hold.
	Groups tablejobs.Groups
	// Queues has patterns of queues. Without any, all queues match.
	Queues []string
	// Consumers has the queues that this process consumes, by name. Their SQL may differ from that of Jobs.
	Consumers map[string]sqlq.Browser
}

// Skip is a group that a pattern matches, but that a plan does not cover.
type Skip = tablejobs.Skip

func (t *Table) reader() tablejobs.Reader { return tablejobs.ReaderOf(t.Jobs) }

func (t *Table) queue(name string) sqlq.Browser {
	if q, ok := t.Consumers[name]; ok {
		return q
	}
	return t.Jobs.WithQueue(name)
}

func (t *Table) isShared(group string) bool { return len(t.Groups.Owners[group]) > 1 }

// NameOf returns the name under which the rows of a queue in a group are counted. A dead-letter group
// that several queues share has its own name.
func (t *Table) NameOf(queue, group string) string {
	if t.isShared(group) {
		return group
	}
	return queue
}

// DeadLetters returns the dead letters in a group that is listed under a queue.
func (t *Table) DeadLetters(queue, group string) deadletter.Queue {
	if queue != group && !t.isShared(group) {
		return t.queue(queue).(deadletter.Source).DeadLetters(group)
	}
	letters := t.Jobs.WithQueue(triage.UnknownOrigin).(deadletter.Source).DeadLetters(group)
	return triage.WithoutOrigin(letters, fmt.Sprintf("%s: dead letters", t.Jobs.WithQueue(group).Name()))
}

// tableFilter returns the rows of Table that a change covers among those of a filter.
func (s Selection) tableFilter(f sqlq.JobFilter) tablejobs.Filter {
	return tablejobs.Filter{JobFilter: f, Since: s.Since, Until: s.Until, IDs: s.IDs, Groups: s.Table.Groups, Queues: s.Table.Queues, Changes: true}
}
