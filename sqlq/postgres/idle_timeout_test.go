package postgres

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const showIdleTimeout = "SHOW idle_in_transaction_session_timeout"

// idleTracer records the idle timeout that applies while each INSERT is sent.
type idleTracer struct {
	counter
	t    *testing.T
	seen []string
}

func (i *idleTracer) record(ctx context.Context, c *pgx.Conn) {
	results, err := c.PgConn().Exec(ctx, showIdleTimeout).ReadAll()
	require.NoError(i.t, err)
	i.seen = append(i.seen, string(results[0].Rows[0][0]))
}

func (i *idleTracer) TraceQueryStart(ctx context.Context, c *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	if strings.Contains(q.SQL, "INSERT") {
		i.record(ctx, c)
	}
	return ctx
}

func (i *idleTracer) TraceBatchStart(ctx context.Context, c *pgx.Conn, b pgx.TraceBatchStartData) context.Context {
	if slices.ContainsFunc(b.Batch.QueuedQueries, func(q *pgx.QueuedQuery) bool { return strings.Contains(q.SQL, "INSERT") }) {
		i.record(ctx, c)
	}
	return ctx
}

func TestBeginLimited_LiftsTheLimitOnlyDuringALargeUpload(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const insert = "INSERT INTO jobs (queue, payload) VALUES ('main', $1) RETURNING id"
	for _, mode := range []string{"cache_statement", "exec", "simple_protocol"} {
		t.Run(mode, func(t *testing.T) {
			ctx := t.Context()
			tracer := &idleTracer{t: t}
			config := parseConfig(t, withParam(newHome(t, services.Postgres).url, "default_query_exec_mode", mode))
			config.ConnConfig.Tracer = tracer
			db := wrapConfig(t, config, Options{})
			q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
			require.NoError(t, q.Publish(ctx, settle.Message{})) // which reads the table's layout
			uploads := map[string]func(engine.Tx, []byte) error{
				"exec": func(tx engine.Tx, body []byte) error {
					n, err := tx.Exec(ctx, insert, body)
					assert.EqualValues(t, 1, n)
					return err
				},
				"query": func(tx engine.Tx, body []byte) error {
					rows, err := tx.Query(ctx, insert, body)
					require.NoError(t, err)
					assert.True(t, rows.Next())
					return rows.Close()
				},
				"one job": func(tx engine.Tx, body []byte) error {
					return q.PublishIn(ctx, tx, settle.Message{Body: body})
				},
				"many jobs": func(tx engine.Tx, body []byte) error {
					return q.PublishIn(ctx, tx, slices.Repeat([]settle.Message{{Body: body[:len(body)/100]}}, 100)...)
				},
				"commit": func(tx engine.Tx, body []byte) error {
					return tx.Commit(ctx, []engine.Step{{SQL: insert, Args: []any{body}}}, nil)
				},
			}
			pooled, err := db.db.DB.Conn(ctx)
			require.NoError(t, err)
			defer pooled.Close()
			c := pooled.(*conn)
			current := func() (setting string) {
				require.NoError(t, c.native.QueryRow(ctx, showIdleTimeout).Scan(&setting))
				return setting
			}
			for _, want := range []struct {
				size                 int
				own, during, between string
			}{
				{100, "0", "1h", "1h"},
				{200_000, "0", "0", "1h"},
				{200_000, "2h", "2h", "1h"},
				{200_000, "30min", "30min", "30min"},
			} {
				_, err := c.Exec(ctx, "SET idle_in_transaction_session_timeout = '"+want.own+"'")
				require.NoError(t, err)
				for name, upload := range uploads {
					tx, err := c.BeginLimited(ctx, time.Hour)
					require.NoError(t, err)
					tracer.seen = nil
					require.NoError(t, upload(tx, make([]byte, want.size)))
					assert.Equal(t, []string{want.during}, tracer.seen, "%s: %+v", name, want)
					if name != "commit" {
						assert.Equal(t, want.between, current(), "%s: %+v", name, want)
						require.NoError(t, tx.Commit(ctx, nil, nil))
					}
					assert.Equal(t, want.own, current(), "%s: %+v", name, want)
				}
			}
		})
	}
}

func TestUploadSize_CountsEveryKindOfArgument(t *testing.T) {
	text := strings.Repeat("x", 1000)
	rows := &schema.SetRows{Len: 2, Value: func(int, int) any { return text[:500] }}
	for _, arg := range []any{
		text, &text, []byte(text), json.RawMessage(text),
		[]*string{nil, &text},
		[]any{nil, text},
		make([]int64, 125),
		array{rows: rows},
	} {
		assert.InDelta(t, len(text), uploadSize([]engine.Step{{Args: []any{arg, nil, time.Now()}}}), 50, "%T", arg)
	}
}
