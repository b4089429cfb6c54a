package postgres

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// With the simple protocol, all statements of a call have the same statement_timestamp().
func TestPublish_KeepsOrderWithSimpleProtocol(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := openURL(t, withParam(newHome(t, services.Postgres).url, "default_query_exec_mode", "simple_protocol"), Options{})
	table := sqlq.Standard("jobs", "main")
	table.IDType = "text"
	table.FIFO = true
	q := newQueue(t, db, table)
	msgs := make([]settle.Message, 2400)
	for i := range msgs {
		msgs[i] = settle.Message{ID: fmt.Sprintf("%04d", len(msgs)-i), Key: "k"}
		if i%1200 > 1100 && i%3 > 0 {
			msgs[i].Unique.Key = msgs[i].ID
		}
	}
	require.NoError(t, q.Publish(t.Context(), msgs[:1200]...))
	require.NoError(t, pgx.BeginFunc(t.Context(), db.Pool(), func(tx pgx.Tx) error { return q.In(tx).Publish(t.Context(), msgs[1200:]...) }))
	assert.Zero(t, sqltest.One[int](t, &db.db, `SELECT count(*) FROM
		(SELECT id::int + row_number() OVER (ORDER BY retry_after, id) AS sum FROM jobs) AS t WHERE sum <> 2401`), "rows out of order")
}
