package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds and frees the unique keys that were published with Unique.For.

// GetUniqueHoldIn returns the time until which a unique key is held.
func (q *Queue) GetUniqueHoldIn(ctx context.Context, tx driver.Execer, key string) (until time.Time, err error) {
	m, err := q.messages(ctx, tx, "")
	if err != nil {
		return until, err
	}
	_, until, err = m.findHold(ctx, tx, key)
	return until, m.failed(fmt.Sprintf("held unique key %q", key), err)
}

// ReleaseUnique frees a held unique key.
func (q *Queue) ReleaseUnique(ctx context.Context, key string) error {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return err
	}
	return m.failed(fmt.Sprintf("releasing unique key %q", key), q.db.Commit(ctx, func(ex driver.Execer) error { return m.releaseHold(ctx, ex, key) }))
}

// ReleaseUniqueIn is like [Queue.ReleaseUnique], but runs in the caller's transaction.
func (q *Queue) ReleaseUniqueIn(ctx context.Context, tx driver.Execer, key string) error {
	m, err := q.messages(ctx, tx, "")
	if err != nil {
		return err
	}
	return m.failed(fmt.Sprintf("releasing unique key %q", key), m.releaseHold(ctx, tx, key))
}

// findHold returns the id of the row that holds a key, and when the hold ends.
func (m *messages) findHold(ctx context.Context, ex driver.Execer, key string) (id any, until time.Time, err error) {
	l, group := m.l, schema.HoldGroup(m.l.GroupValue)
	switch {
	case !schema.SupportsHolds(l):
		m.q.stale() // the column may be added
		return nil, until, schema.ConfigError(m.q.name, "Unique", "Unique.For needs the Unique, Group and RetryAfter columns, and the table lacks one", "add the column, or use GetUnique for a key without For")
	case l.Misfit(schema.RoleUnique, key) != nil, l.Misfit(schema.RoleGroup, group) != nil:
		return nil, until, sqlq.ErrNotFound
	}
	d := schema.DialectOf(l)
	st, err := schema.CompileStatement(d, fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND t.%s > %s",
		l.Out(schema.RoleID, "t"), l.Out(schema.RoleRetryAfter, "t"), l.Ref(), l.HasKey(":hold_group"), l.Q(schema.RoleRetryAfter), d.Now(l.Column(schema.RoleRetryAfter))))
	if err != nil {
		return nil, until, err
	}
	var micros int64
	vs := m.values(schema.Values{Unique: &schema.UniqueKey{Key: key, Group: group}})
	found, err := driver.QueryOne(consume.StatementContext(ctx, m.q.db), ex, st.SQL, st.Args(vs), &id, &micros)
	if err == nil && !found {
		err = sqlq.ErrNotFound
	}
	return id, timeOf(micros), err
}

// releaseHold deletes the row that holds a key. It deletes by id, because MySQL would lock the
// index gap around a key that is absent.
func (m *messages) releaseHold(ctx context.Context, ex driver.Execer, key string) error {
	id, _, err := m.findHold(ctx, ex, key)
	if err != nil {
		return err
	}
	l := m.l
	st, err := schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf("DELETE FROM %s WHERE %s = %s", l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id")))
	if err != nil {
		return err
	}
	n, err := st.Exec(consume.StatementContext(ctx, m.q.db), ex, &schema.Values{ID: id})
	if err == nil && n == 0 {
		err = sqlq.ErrNotFound
	}
	return err
}
