package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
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
	_, until, err = m.findHolds(ctx, tx, key)
	return until, m.failed(fmt.Sprintf("held unique key %q", key), err)
}

// ReleaseUnique frees a held unique key.
func (q *Queue) ReleaseUnique(ctx context.Context, key string) error {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return err
	}
	return m.failed(fmt.Sprintf("releasing unique key %q", key), database.CommitLimited(ctx, q.db, func(ex driver.Execer) error { return m.releaseHold(ctx, ex, key) }))
}

// ReleaseUniqueIn is like [Queue.ReleaseUnique], but runs in the caller's transaction.
func (q *Queue) ReleaseUniqueIn(ctx context.Context, tx driver.Execer, key string) error {
	m, err := q.messages(ctx, tx, "")
	if err != nil {
		return err
	}
	return m.failed(fmt.Sprintf("releasing unique key %q", key), m.releaseHold(ctx, tx, key))
}

// findHolds returns the ids of the rows that hold a key, and when the last of them ends. An escaped job
// key has a second row if it is also stored without escaping.
func (m *messages) findHolds(ctx context.Context, ex driver.Execer, key string) (ids []any, until time.Time, err error) {
	l := m.l
	if !schema.SupportsHolds(l) {
		m.q.stale() // the column may be added
		return nil, until, schema.ConfigError(m.q.name, "Unique", "Unique.For needs the Unique, Group and RetryAfter columns, and the table lacks one", "add the column, or use GetUnique for a key without For")
	}
	conditions := map[string]string{key: ""} // by stored key
	if plain, _, escaped := schema.PlainKey(key); escaped && l.Has(schema.RoleAttempt) {
		conditions[plain] = " AND " + schema.EarlierHold(l)
	}
	var latest int64
	for stored, condition := range conditions {
		id, ends, err := m.findHold(ctx, ex, stored, condition)
		if err != nil {
			return nil, until, err
		}
		if id != nil {
			ids = append(ids, id)
			latest = max(latest, ends)
		}
	}
	if len(ids) == 0 {
		return nil, until, sqlq.ErrNotFound
	}
	return ids, timeOf(latest), nil
}

// findHold returns the id of the row t that holds a stored key and meets a further condition, or nil.
// ends is the end of the hold in microseconds.
func (m *messages) findHold(ctx context.Context, ex driver.Execer, key, condition string) (id any, ends int64, err error) {
	l := m.l
	group := schema.HoldGroup(m.l.GroupValue)
	if l.Misfit(schema.RoleUnique, key) != nil || l.Misfit(schema.RoleGroup, group) != nil {
		return nil, 0, nil
	}
	d := schema.DialectOf(l)
	st, err := schema.CompileStatement(d, fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND t.%s > %s%s",
		l.Out(schema.RoleID, "t"), l.Out(schema.RoleRetryAfter, "t"), l.Ref(), l.HasKey(":hold_group"), l.Q(schema.RoleRetryAfter), d.Now(l.Column(schema.RoleRetryAfter)), condition))
	if err != nil {
		return nil, 0, err
	}
	vs := m.values(schema.Values{Unique: &schema.UniqueKey{Key: key, Group: group}})
	_, err = driver.QueryOne(database.StatementContext(ctx, m.q.db), ex, st.SQL, st.Args(vs), &id, &ends)
	return id, ends, err
}

// releaseHold deletes the rows that hold a key. It deletes by id, because MySQL would lock the
// index gap around a key that is absent.
func (m *messages) releaseHold(ctx context.Context, ex driver.Execer, key string) error {
	ids, _, err := m.findHolds(ctx, ex, key)
	if err != nil {
		return err
	}
	l := m.l
	st, err := schema.CompileStatement(schema.DialectOf(l), fmt.Sprintf("DELETE FROM %s WHERE %s = %s", l.Ref(), l.Q(schema.RoleID), l.In(schema.RoleID, ":id")))
	if err != nil {
		return err
	}
	var deleted int64
	for _, id := range ids {
		n, err := st.Exec(database.StatementContext(ctx, m.q.db), ex, &schema.Values{ID: id})
		if err != nil {
			return err
		}
		deleted += n
	}
	if deleted == 0 {
		return sqlq.ErrNotFound
	}
	return nil
}
