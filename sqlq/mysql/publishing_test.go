package mysql

import (
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestPublishing_Open(t *testing.T) {
	services.Extended(t)
	publishing(t, func(t testing.TB, h testDB) *DB { return h.open(t, Options{MaxConns: 4, Poll: 50 * time.Millisecond}) })
}

func TestPublishing_Wrap(t *testing.T) {
	services.Extended(t)
	publishing(t, func(t testing.TB, h testDB) *DB {
		pool, err := sql.Open("mysql", h.dsn)
		require.NoError(t, err)
		pool.SetMaxOpenConns(4)
		pool.SetMaxIdleConns(4)
		db, err := Wrap(pool, Options{Poll: 50 * time.Millisecond})
		require.NoError(t, err)
		t.Cleanup(func() {
			require.NoError(t, db.Close())
			require.NoError(t, pool.Close())
		})
		return db
	})
}

func publishing(t *testing.T, open func(testing.TB, testDB) *DB) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Publishing(t, func(t testing.TB) func() sqltest.Client {
			h := newTestDB(t, s)
			return func() sqltest.Client {
				db := open(t, h)
				return sqltest.SQLClient(&db.db, db.SQL(), Tx)
			}
		})
	})
}
