package postgres

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// These modes send arrays as text, as other database/sql drivers do.
func TestSets_WithoutPreparedStatements(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	const odd = "ä \"{NULL,}\\ '$1"
	for _, mode := range []string{"exec", "simple_protocol"} {
		db := openURL(t, withParam(h.url, "default_query_exec_mode", mode), Options{})
		q := newQueue(t, db, sqlq.Standard("jobs", mode))
		msgs := []settle.Message{
			{Body: []byte("\x00\xff" + odd), Key: odd, Type: odd},
			{Key: "NULL"},
			{Unique: settle.Unique{Key: odd}},
			{Unique: settle.Unique{Key: "NULL"}},
		}
		got, err := q.Enqueue(t.Context(), msgs...)
		require.NoError(t, err, mode)
		for i, want := range msgs {
			info, err := q.Get(t.Context(), got[i].ID)
			require.NoError(t, err, mode)
			assert.Equal(t, []string{string(want.Body), want.Key, want.Type}, []string{string(info.Message.Body), info.Message.Key, info.Message.Type}, mode)
		}
		assert.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT count(DISTINCT cmin::text) FROM jobs WHERE queue = $1", mode), "statements in mode %s", mode)
	}
}

func TestSets_TriggerOnOnePartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := newHome(t, services.Postgres).open(t, Options{})
	newQueue(t, db, sqlq.Standard("model", "main"))
	sqltest.Exec(t, &db.db, "CREATE TABLE jobs (LIKE model INCLUDING DEFAULTS, PRIMARY KEY (id)) PARTITION BY RANGE (id)")
	sqltest.Exec(t, &db.db, "CREATE SEQUENCE ids; ALTER TABLE jobs ALTER id SET DEFAULT nextval('ids'); CREATE TABLE rest PARTITION OF jobs DEFAULT")
	q := db.Queue(sqlq.Standard("jobs", "main"))
	msgs := []settle.Message{{}, {Key: "odd"}}
	require.NoError(t, q.Publish(t.Context(), msgs...))
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(DISTINCT cmin::text) FROM jobs"))
	sqltest.DiscardInserts(t, &db.db, "rest", "msg_key")
	errs := settle.PublishErrors(q.Publish(t.Context(), msgs...), len(msgs))
	assert.NoError(t, errs[0])
	assert.True(t, settle.IsPermanent(errs[1]), "%v", errs[1])
}

func TestSharedCommit_NotAcrossTenantsOfAPool(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	owner := h.open(t, Options{})
	table := sqlq.Standard("jobs", "main")
	newQueue(t, owner, table)
	sqltest.Exec(t, &owner.db, "ALTER TABLE jobs ADD tenant text DEFAULT current_setting('app.tenant', true)")
	type tenantKey struct{}
	config, err := pgxpool.ParseConfig(h.url)
	require.NoError(t, err)
	config.PrepareConn = func(ctx context.Context, c *pgx.Conn) (bool, error) {
		tenant, _ := ctx.Value(tenantKey{}).(string)
		_, err := c.Exec(ctx, "SELECT set_config('app.tenant', $1, false)", tenant)
		return true, err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	defer db.Close()
	q := db.Queue(table)
	publish := func(tenant string) {
		assert.NoError(t, q.Publish(context.WithValue(t.Context(), tenantKey{}, tenant), settle.Message{Key: tenant}))
	}
	publish("first")
	var callers sync.WaitGroup
	for i := range 32 {
		callers.Go(func() { publish(strconv.Itoa(i)) })
	}
	callers.Wait()
	assert.Equal(t, 33, sqltest.One[int](t, &owner.db, "SELECT count(*) FROM jobs WHERE tenant = msg_key"))
}

// A single statement commits by itself. A constraint that fails that commit rejects its row.
func TestPublish_DeferredConstraintFailsTheCommit(t *testing.T) {
	t.Parallel()
	db := newHome(t, services.Postgres).open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs ADD UNIQUE (msg_key) DEFERRABLE INITIALLY DEFERRED")
	m := settle.Message{Key: "k"}
	require.NoError(t, q.Publish(t.Context(), m))
	_, enqueued := q.Enqueue(t.Context(), m)
	for _, err := range []error{enqueued, q.Publish(t.Context(), m), q.Publish(t.Context(), settle.Message{}, m)} {
		assert.ErrorContains(t, err, "23505")
		assert.True(t, settle.IsPermanent(err), "%v", err)
	}
	assert.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
}
