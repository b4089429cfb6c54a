package integration_test

import (
	"context"
	"crypto/rand"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

type tenantKey struct{}

// newTenant creates a schema, and returns a context that selects it.
func newTenant(t *testing.T) (ctx context.Context, dsn string) {
	dsn = sqltest.NewDatabase(t, sqltest.Postgres)
	u, err := url.Parse(dsn)
	require.NoError(t, err)
	return context.WithValue(t.Context(), tenantKey{}, u.Query().Get("search_path")), dsn
}

func TestTenantPool_CallWithoutATenantUsesTheOnlyKnownTable(t *testing.T) {
	t.Parallel()
	first, dsn := newTenant(t)
	second, _ := newTenant(t)
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.PrepareConn = func(ctx context.Context, c *pgx.Conn) (bool, error) {
		path, _ := ctx.Value(tenantKey{}).(string)
		_, err := c.Exec(ctx, "SELECT set_config('search_path', $1, false)", path)
		return true, err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := postgres.Wrap(pool, postgres.Options{Logger: sqltest.Quiet})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	name := "jobs_" + strings.ToLower(rand.Text()) // other tests share the catalog
	q := db.Queue(sqlq.Standard(name, "main"))
	require.NoError(t, q.CreateTable(first))

	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{})
	assert.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
	require.NoError(t, c.Close(t.Context()))
	assert.ErrorContains(t, q.Publish(second, settle.Message{}), "no such table", "a tenant without the table")

	_, err = pool.Exec(second, "CREATE TABLE "+name+" ()")
	require.NoError(t, err)
	assert.ErrorContains(t, q.Publish(t.Context(), settle.Message{}), "no such table", "no tenant, and a table that the pool has not used")
	_, err = pool.Exec(second, "DROP TABLE "+name)
	require.NoError(t, err)

	require.NoError(t, q.CreateTable(second))
	assert.ErrorContains(t, q.Publish(t.Context(), settle.Message{}), "no such table", "no tenant, and two tables")
}
