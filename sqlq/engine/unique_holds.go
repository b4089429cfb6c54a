package engine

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

// GetUniqueHold returns the time until which a key that was published with [settle.Unique].For is
// held, or [sqlq.ErrNotFound] if it is free. Use [Queue.GetUnique] for a key without For.
func (q *Queue) GetUniqueHold(ctx context.Context, key string) (until time.Time, err error) {
	return q.GetUniqueHoldIn(ctx, q.db.DB, key)
}

// GetUniqueHoldIn is like [Queue.GetUniqueHold], but reads in the caller's transaction.
func (q *Queue) GetUniqueHoldIn(ctx context.Context, tx Execer, key string) (until time.Time, err error) {
	m, err := q.messages(ctx, tx, "")
	if err != nil {
		return until, err
	}
	_, until, err = m.findHold(ctx, tx, key)
	return until, m.failed(fmt.Sprintf("held unique key %q", key), err)
}

// ReleaseUnique frees a key that was published with [settle.Unique].For, so that the next message
// with that key is enqueued. It does not cancel the earlier message. It returns [sqlq.ErrNotFound]
// if the key is not held. A key without For is freed by [Queue.Cancel].
func (q *Queue) ReleaseUnique(ctx context.Context, key string) error {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return err
	}
	return m.failed(fmt.Sprintf("releasing unique key %q", key), q.db.Commit(ctx, func(ex Execer) error { return m.releaseHold(ctx, ex, key) }))
}

// ReleaseUniqueIn is like [Queue.ReleaseUnique], but runs in the caller's transaction and takes
// effect when that commits. After [sqlq.ErrNotFound], the transaction remains usable.
func (q *Queue) ReleaseUniqueIn(ctx context.Context, tx Execer, key string) error {
	m, err := q.messages(ctx, tx, "")
	if err != nil {
		return err
	}
	return m.failed(fmt.Sprintf("releasing unique key %q", key), m.releaseHold(ctx, tx, key))
}

// findHold returns the id of the row that holds a key, and when the hold ends.
func (m *messages) findHold(ctx context.Context, ex Execer, key string) (id any, until time.Time, err error) {
	l, group := m.l, schema.HoldGroup(m.l.GroupValue)
	switch {
	case !schema.SupportsHolds(l):
		m.q.forget() // the column may be added
		return nil, until, schema.ConfigError(m.q.name, "Unique", "Unique.For needs the Unique, Group and RetryAfter columns, and the table lacks one", "add the column, or use GetUnique for a key without For")
	case l.Misfit(RoleUnique, key) != nil, l.Misfit(RoleGroup, group) != nil:
		return nil, until, sqlq.ErrNotFound
	}
	d := schema.DialectOf(l)
	st, err := schema.CompileStatement(d, fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND t.%s > %s",
		l.Out(RoleID, "t"), l.Out(RoleRetryAfter, "t"), l.Ref(), l.HasKey(":hold_group"), l.Q(RoleRetryAfter), d.Now(l.Column(RoleRetryAfter))))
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
func (m *messages) releaseHold(ctx context.Context, ex Execer, key string) error {
	id, _, err := m.findHold(ctx, ex, key)
	if err != nil {
		return err
	}
	l := m.l
	st, err := schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf("DELETE FROM %s WHERE %s = %s", l.Ref(), l.Q(RoleID), l.In(RoleID, ":id")))
	if err != nil {
		return err
	}
	n, err := st.Exec(consume.StatementContext(ctx, m.q.db), ex, &schema.Values{ID: id})
	if err == nil && n == 0 {
		err = sqlq.ErrNotFound
	}
	return err
}
