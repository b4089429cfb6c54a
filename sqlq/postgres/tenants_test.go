package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
)

type searchPathKey struct{}

// tenantPool returns a DB whose pool takes the search_path from the context, and two tenants'
// schemas with their contexts.
func tenantPool(t *testing.T) (*DB, map[string]context.Context) {
	h := newHome(t, services.Postgres)
	config, err := pgxpool.ParseConfig(h.url)
	require.NoError(t, err)
	config.PrepareConn = func(ctx context.Context, c *pgx.Conn) (bool, error) {
		path, _ := ctx.Value(searchPathKey{}).(string)
		_, err := c.Exec(ctx, "SELECT set_config('search_path', $1, false)", path)
		return true, err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	other := h.schema + "_b"
	sqltest.Exec(t, &db.db, "CREATE SCHEMA "+other)
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP SCHEMA "+other+" CASCADE") })
	tenants := make(map[string]context.Context)
	for _, schema := range []string{h.schema, other} {
		tenants[schema] = context.WithValue(t.Context(), searchPathKey{}, schema)
	}
	return db, tenants
}

func TestTenantPool_EachCallFindsItsOwnTable(t *testing.T) {
	t.Parallel()
	db, tenants := tenantPool(t)
	table := sqlq.Standard("jobs", "main")
	shared := db.Queue(table)
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
	marks := inbox.New(db, inbox.Options{Table: "inbox", Consumer: "test"})
	for schema, ctx := range tenants {
		own := db.Queue(table)
		pauses := control.New(db, control.Options{Table: "control"})
		for _, create := range []func(context.Context) error{own.CreateTable, box.CreateTable, marks.CreateTable, pauses.CreateTable} {
			require.NoError(t, create(ctx))
		}
		m := settle.Message{Key: schema}
		require.NoError(t, own.Publish(ctx, m))
		require.NoError(t, box.Publisher().Publish(ctx, m))
		require.NoError(t, pauses.Pause(ctx, "jobs/main"))
		got, err := shared.Enqueue(ctx, m)
		require.NoError(t, err)
		info, err := shared.Get(ctx, got[0].ID)
		require.NoError(t, err)
		assert.Equal(t, schema, info.Message.Key)
		require.NoError(t, pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error {
			first, err := marks.MarkIn(t.Context(), Tx(tx), &settle.Delivery{ID: "same"})
			require.NoError(t, err)
			assert.True(t, first, schema)
			require.NoError(t, box.Record(t.Context(), Tx(tx), m))
			require.NoError(t, shared.In(tx).Publish(t.Context(), m)) // the transaction selects the tenant
			for _, leave := range []string{"CREATE TEMP TABLE jobs (LIKE jobs INCLUDING ALL) ON COMMIT DROP", "DROP TABLE pg_temp.jobs; SET LOCAL search_path = ''"} {
				_, err = tx.Exec(ctx, leave)
				require.NoError(t, err)
				require.NoError(t, shared.In(tx).Publish(ctx, m), leave)
			}
			return nil
		}))
	}
	for schema := range tenants {
		for name, rows := range map[string]int{"jobs": 5, "outbox": 2, "outbox_relay": 2, "inbox": 1, "control": 1} {
			assert.Equal(t, rows, sqltest.One[int](t, &db.db, "SELECT count(*) FROM "+schema+"."+name), "%s.%s", schema, name)
		}
	}
}

// A consumer's background work must stay with the table that it opened.
func TestTenantPool_ConsumerStaysWithItsTable(t *testing.T) {
	t.Parallel()
	db, tenants := tenantPool(t)
	for schema, ctx := range tenants {
		table := sqlq.Standard("jobs", "main")
		table.Form = sqlq.RowLock{}
		q := db.Queue(table)
		require.NoError(t, q.CreateTable(ctx))
		got, err := q.Enqueue(ctx, settle.Message{Key: schema})
		require.NoError(t, err)
		running, stop := context.WithCancel(ctx)
		rt := &settle.Runtime{Logger: sqltest.Quiet}
		cancelled := make(chan error, 1)
		rt.Handle(q, func(handling context.Context, d *settle.Delivery) settle.Outcome {
			assert.Equal(t, schema, d.Key)
			go func() {
				defer stop()
				cancelled <- q.Cancel(ctx, got[0].ID) // leaves a request in the table
			}()
			<-handling.Done()
			return settle.Retry(context.Cause(handling))
		}, settle.Options{})
		require.NoError(t, rt.Run(running))
		assert.NoError(t, <-cancelled)
	}
}
