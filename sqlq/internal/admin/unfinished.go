package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Unfinished returns the ids, among those given, of the ready, delayed and running messages.
func (q *Queue) Unfinished(ctx context.Context, ids []string) (unfinished []string, err error) {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil {
		return nil, err
	}
	for keys := range slices.Chunk(m.l.ParseIDs(ids), listStep) {
		found, err := m.unfinished(ctx, keys)
		if err != nil {
			return nil, m.failed("reading the state of messages", err)
		}
		unfinished = append(unfinished, found...)
	}
	return unfinished, nil
}

func (m *messages) unfinished(ctx context.Context, keys []any) (ids []string, err error) {
	l := m.l
	d := schema.DialectOf(l)
	st, err := schema.CompileStatement(d, fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND %s < %d",
		l.Out(schema.RoleID, "t"), l.Ref(), l.Among("t"), stateCondition(l), sqlq.StateCompleted))
	if err != nil {
		return nil, err
	}
	found, err := st.Column(database.StatementContext(ctx, m.q.db), m.q.db.DB, m.values(schema.Values{Among: d.List(keys)}))
	for _, key := range found {
		ids = append(ids, schema.IDText(key))
	}
	return ids, err
}
