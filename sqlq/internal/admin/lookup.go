package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds messages by the ID that their publisher gave them, the queue of a row, and the queues of
// a table.

// FindByMessageIDIn returns the messages that were published with a Message.ID.
func (q *Queue) FindByMessageIDIn(ctx context.Context, tx driver.Execer, id string) ([]sqlq.Info, error) {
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

func (m *messages) byMessageID(ctx context.Context, ex driver.Execer, id string) ([]sqlq.Info, error) {
	l := m.l
	d := schema.DialectOf(l)
	switch c := l.Column(schema.RoleID); {
	case id == "" || schema.InvalidText(id) != "":
		return nil, nil
	case d.TakesID(c) && !c.ReadOnly:
		key, err := m.key(id)
		if err != nil {
			return nil, err
		}
		return m.read(ctx, ex, m.byID, &schema.Values{ID: key})
	case !l.Has(schema.RoleHeaders):
		return nil, schema.ConfigError(m.q.name, "Headers", "the table stores no Message.ID: it has neither a Headers column nor a text ID column", "add a Headers column, or use Get with the row id")
	}
	where := d.Header(l.Column(schema.RoleHeaders), "t."+l.Q(schema.RoleHeaders), sqlq.MessageIDHeader) + " = :key"
	if l.Has(schema.RoleGroup) {
		where += fmt.Sprintf(" AND t.%s = %s", l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":group"))
	}
	st, err := schema.CompileStatement(d, d.First(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY t.%s", m.fields, l.Ref(), where, l.Q(schema.RoleID)), listMost))
	if err != nil {
		return nil, err
	}
	return m.read(ctx, ex, st, &schema.Values{Key: id})
}

// QueuesWithRow returns the queue whose rows or dead letters have a row id, if there is one. isSlow reports
// that [Queue.QueuesWithJob] would also scan more rows than a first page does.
func (t TableJobs) QueuesWithRow(ctx context.Context, id string) (queues []sqlq.TableQueue, isSlow bool, err error) {
	q := t.Queue
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return nil, false, err
	}
	l := m.l
	j := &jobs{messages: m, l: l}
	what := fmt.Sprintf("looking for job %q", id)
	if c := l.Column(schema.RoleID); l.Has(schema.RoleHeaders) && (!q.db.Dialect.TakesID(c) || c.ReadOnly) {
		text := q.db.Dialect.First(fmt.Sprintf("SELECT 1 FROM %s AS t ORDER BY t.%s DESC", l.Ref(), l.Q(schema.RoleID)), 1)
		err := j.query(ctx, text+" OFFSET :skip", schema.Args{"skip": int64(firstPageRows)}, func(driver.Rows) error {
			isSlow = true
			return nil
		})
		if err != nil {
			return nil, false, m.failed(what, err)
		}
	}
	if !l.Has(schema.RoleGroup) {
		return []sqlq.TableQueue{{}}, isSlow, nil
	}
	rows, err := q.StatesOf(ctx, []string{id}, "")
	if err != nil {
		return nil, false, err
	}
	for _, row := range rows {
		switch internal, err := j.internal(ctx, row.Group); {
		case err != nil:
			return nil, false, m.failed(what, err)
		case !internal && row.Group != "":
			queues = queuesOf([]string{row.Group})
		}
	}
	return queues, isSlow, nil
}

// QueueNames returns the sorted groups of the table that have messages or held keys.
func (q *Queue) QueueNames(ctx context.Context) ([]string, error) {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil || !m.l.Has(schema.RoleGroup) {
		return nil, err
	}
	names, holding, err := (&jobs{messages: m, l: m.l}).groups(ctx)
	if err != nil {
		return nil, m.failed("listing queue names", err)
	}
	names = append(names, holding...)
	slices.Sort(names)
	return slices.Compact(names), nil
}
