package postgres

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestPublishing_Pgx(t *testing.T) {
	t.Parallel()
	publishing(t, func(db *DB) sqltest.Client {
		return sqltest.Client{DB: &db.db, Begin: func(t testing.TB) sqltest.UserTx {
			ctx := context.Background()
			tx, err := db.Pool().Begin(ctx)
			require.NoError(t, err)
			t.Cleanup(func() { _ = tx.Rollback(ctx) })
			return sqltest.UserTx{Execer: Tx(tx), Commit: func() error { return tx.Commit(ctx) }, Rollback: func() error { return tx.Rollback(ctx) }}
		}}
	})
}

func TestPublishing_DatabaseSQL(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	publishing(t, func(db *DB) sqltest.Client { return sqltest.SQLClient(&db.db, db.SQL(), SQLTx) })
}

func publishing(t *testing.T, client func(*DB) sqltest.Client) {
	sqltest.Publishing(t, func(t testing.TB) func() sqltest.Client {
		h := newHome(t, services.Postgres)
		return func() sqltest.Client { return client(h.open(t, Options{MaxConns: 4, Poll: 50 * time.Millisecond})) }
	})
}

// The lock on a waiting job needs the UPDATE privilege, which a role that only publishes lacks.
func TestPublishTx_UniqueKeyWithoutUpdatePrivilege(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	owner := h.open(t, Options{})
	table := sqlq.Standard("jobs", "main")
	newQueue(t, owner, table)
	db := openURL(t, h.role(t, owner, ""), Options{})
	sqltest.Exec(t, &owner.db, "REVOKE UPDATE, DELETE ON jobs FROM "+h.schema)
	for _, duplicate := range []bool{false, true} {
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		got, err := db.Queue(table).InSQL(tx).Enqueue(t.Context(), settle.Message{Unique: settle.Unique{Key: "k"}})
		assert.NoError(t, err)
		assert.Equal(t, []sqlq.Receipt{{ID: "1", Duplicate: duplicate}}, got)
		require.NoError(t, tx.Commit())
	}
}

// The caller holds the pool's only connection, so the table cannot be resolved on another one.
func TestPublishTx_AmbiguousTableWithoutFreeConnection(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	owner := h.open(t, Options{})
	table := sqlq.Standard("jobs", "main")
	newQueue(t, owner, table)
	enter := sqltest.Shadow(t, &owner.db, "jobs")
	pool, err := pgxpool.New(t.Context(), withParam(h.url, "pool_max_conns", "1"))
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	defer db.Close()
	for i, tenant := range []bool{true, false, true} {
		tx, err := pool.Begin(t.Context())
		require.NoError(t, err)
		if tenant {
			enter(Tx(tx))
		}
		_, err = db.Queue(table).In(tx).Enqueue(t.Context(), settle.Message{})
		if i == 0 {
			assert.ErrorContains(t, err, "exists in several schemas")
		} else {
			assert.NoError(t, err)
		}
		require.NoError(t, tx.Commit(t.Context()))
	}
	assert.Equal(t, 2, sqltest.One[int](t, &owner.db, "SELECT count(*) FROM jobs"))
}
