package engine

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds messages by the ID that their publisher gave them, and the queues of a table.

// FindByMessageID returns the messages of this queue that were published with the given
// [settle.Message].ID, in the order of their row ids, or [sqlq.ErrNotFound]. Pass [sqlq.Info].ID of
// a result to [Queue.Cancel] or [Queue.Reschedule].
//
// If the table's ID column is text, Message.ID is the row id and at most one message matches.
// Otherwise Message.ID is a header that need not be unique: FindByMessageID scans the queue's rows
// and returns at most 1,000 matches. It finds processed rows, but not dead letters.
func (q *Queue) FindByMessageID(ctx context.Context, id string) ([]sqlq.Info, error) {
	return q.FindByMessageIDIn(ctx, q.db.DB, id)
}

// FindByMessageIDIn is like [Queue.FindByMessageID], but reads in the caller's transaction.
func (q *Queue) FindByMessageIDIn(ctx context.Context, tx Execer, id string) ([]sqlq.Info, error) {
	m, err := q.messages(ctx, tx, "")
	if err != nil {
		return nil, err
	}
	found, err := m.byMessageID(ctx, tx, id)
	// A collation may take different ids for equal.
	found = slices.DeleteFunc(found, func(i sqlq.Info) bool { return i.Message.ID != id || i.State == sqlq.StateElsewhere })
	if err == nil && len(found) == 0 {
		err = sqlq.ErrNotFound
	}
	if err != nil {
		return nil, m.failed(fmt.Sprintf("Message.ID %q", id), err)
	}
	return found, nil
}

func (m *messages) byMessageID(ctx context.Context, ex Execer, id string) ([]sqlq.Info, error) {
	l := m.l
	d, readsHeaders := schema.DialectOf(l).(schema.HeaderReader)
	switch c := l.Column(RoleID); {
	case id == "" || schema.InvalidText(id) != "":
		return nil, nil
	case schema.DialectOf(l).TakesID(c) && !c.ReadOnly:
		key, err := m.key(id)
		if err != nil {
			return nil, err
		}
		return m.read(ctx, ex, m.byID, &schema.Values{ID: key})
	case !l.Has(RoleHeaders) || !readsHeaders:
		return nil, schema.ConfigError(m.q.name, "Headers", "the table stores no Message.ID: it has neither a Headers column nor a text ID column", "add a Headers column, or use Get with the row id")
	}
	where := d.Header(l.Column(RoleHeaders), "t."+l.Q(RoleHeaders), sqlq.MessageIDHeader) + " = :key"
	if l.Has(RoleGroup) {
		where += fmt.Sprintf(" AND t.%s = %s", l.Q(RoleGroup), l.In(RoleGroup, ":group"))
	}
	st, err := schema.CompileStatement(schema.DialectOf(l), schema.DialectOf(l).First(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY t.%s", m.fields, l.Ref(), where, l.Q(RoleID)), listMost))
	if err != nil {
		return nil, err
	}
	return m.read(ctx, ex, st, &schema.Values{Key: id})
}

// QueueNames returns the sorted names of all queues that have messages in this queue's table,
// including dead-letter queues. An empty queue is not listed. The result is nil if the table
// has no Group column. QueueNames runs one index lookup per queue.
func (q *Queue) QueueNames(ctx context.Context) ([]string, error) {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil || !m.l.Has(RoleGroup) {
		return nil, err
	}
	names, err := (&jobs{messages: m, l: m.l}).groups(ctx)
	if err != nil {
		return nil, m.failed("listing queue names", err)
	}
	return names, nil
}
