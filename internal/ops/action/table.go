package action

import (
	"github.com/settlemq/settle/sqlq"
)

// Table is many queues of a table. One without a Group column has a single queue, with the name of the table.
type Table struct {
	// Jobs is any queue of the table. It must be a [Source].
	Jobs sqlq.Browser
	// Groups says what the groups of the table hold.
	Groups Groups
	// Queues has patterns of queues. Without any, all queues match.
	Queues []string
	// Consumers has the queues that this process consumes, by name. Their SQL may differ from that of Jobs.
	Consumers map[string]sqlq.Browser
	// DeadTables has the queues whose dead letters are in a separate table. A portable plan takes neither
	// them, nor a table without a Group column.
	DeadTables []sqlq.TableQueue
}

func (t *Table) reader() Reader { return ReaderOf(t.Jobs) }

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

func (t *Table) filter() Filter {
	return Filter{Groups: t.Groups, Queues: t.Queues}
}

// tableFilter returns the rows of Table that a change covers among those of a filter.
func (s Selection) tableFilter(jobs sqlq.JobFilter) Filter {
	f := s.Table.filter()
	f.JobFilter = jobs
	f.Since = s.Since
	f.Until = s.Until
	f.IDs = s.IDs
	f.Changes = true
	return f
}
