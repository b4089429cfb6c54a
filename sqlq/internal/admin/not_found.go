package admin

import (
	"cmp"
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file explains why a queue lacks a row id: Message.To may have sent the message to another queue
// of the table.

// notFound returns the error for a row id that the queue does not have. It matches [sqlq.ErrNotFound],
// unless the table cannot be read.
func (m *messages) notFound(ctx context.Context, ex driver.Execer, id string) error {
	reasons, err := m.elsewhere(ctx, ex, m.l.ParseIDs([]string{id}))
	for _, reason := range reasons { // the caller may have spelled the id differently
		return reason
	}
	return cmp.Or(err, sqlq.ErrNotFound)
}

// elsewhere returns an [sqlq.ErrNotFound] that names the queue, for each id that is in another queue.
func (m *messages) elsewhere(ctx context.Context, ex driver.Execer, ids []any) (reasons map[string]error, err error) {
	l := m.l
	if len(ids) == 0 || m.dead || !l.Has(schema.RoleGroup) {
		return nil, nil
	}
	d := schema.DialectOf(l)
	st, err := schema.CompileStatement(d, fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND t.%s <> %s",
		l.Out(schema.RoleID, "t"), l.Out(schema.RoleGroup, "t"), l.Ref(), l.Among("t"), l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":group")))
	if err != nil {
		return nil, err
	}
	reasons = make(map[string]error)
	scan := func(rows driver.Rows) error {
		for rows.Next() {
			var id any
			var queue string
			if err := rows.Scan(&id, &queue); err != nil {
				return err
			}
			reasons[schema.IDText(id)] = fmt.Errorf("%w: it is in the queue %q; use that queue, unless it holds dead letters", sqlq.ErrNotFound, queue)
		}
		return rows.Err()
	}
	args := st.Args(m.values(schema.Values{Among: d.List(ids)}))
	err = ex.Batch(database.StatementContext(ctx, m.q.db), []driver.Step{{SQL: st.SQL, Args: args, ByID: true, Rows: scan}})
	return reasons, err
}
