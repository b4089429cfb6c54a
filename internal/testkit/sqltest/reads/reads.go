// Package reads counts what a database reads, for tests of cost. It is separate from package sqltest
// because it imports the database packages, whose own tests import sqltest.
package reads

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sqlitedriver "modernc.org/sqlite"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Open opens a database from [sqltest.NewDatabase] for [Total]. Use it from one goroutine, so that all
// queries share a connection.
func Open(t testing.TB, kind, url string) *engine.Database {
	t.Helper()
	var db interface {
		Database() *engine.Database
		Close() error
	}
	var err error
	switch kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(url, sqlite.Options{})
	case sqltest.Postgres:
		db, err = postgres.Open(url, postgres.Options{MaxConns: 1})
	default:
		db, err = mysql.Open(url, mysql.Options{MaxConns: 1})
	}
	require.NoError(t, err)
	sqltest.FailOnFallback(t, db.Database())
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db.Database()
}

// DisableAutovacuum keeps PostgreSQL from reading a table by itself. It does nothing on other databases.
func DisableAutovacuum(t testing.TB, db *engine.Database, table string) {
	t.Helper()
	if db.Dialect.Name() == sqltest.Postgres {
		sqltest.Exec(t, db, "ALTER TABLE "+table+" SET (autovacuum_enabled = off)")
	}
}

// During returns how much [Total] grows during a call.
func During(t testing.TB, db *engine.Database, call func()) int64 {
	t.Helper()
	before := Total(t, db)
	call()
	return Total(t, db) - before
}

// Total returns a running total of the pages that PostgreSQL or SQLite has read, or of the rows that
// MySQL or MariaDB has read.
func Total(t testing.TB, db *engine.Database) int64 {
	t.Helper()
	switch db.Dialect.Name() {
	case sqltest.SQLite:
		return sqlitePages(t, db)
	case sqltest.Postgres:
		sqltest.Exec(t, db, "SELECT pg_stat_force_next_flush()")
		return sqltest.One[int64](t, db, "SELECT CAST(sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read) AS bigint) "+
			"FROM pg_statio_user_tables WHERE schemaname = current_schema()")
	}
	return mysqlRows(t, db)
}

func sqlitePages(t testing.TB, db *engine.Database) (total int64) {
	pool := db.DB.(*engine.SQL).Pool
	conn, err := pool.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	require.Equal(t, 1, pool.Stats().OpenConnections)
	for _, counter := range []sqlitedriver.DBStatusOp{sqlitedriver.DBStatusCacheHit, sqlitedriver.DBStatusCacheMiss} {
		require.NoError(t, conn.Raw(func(c any) error {
			n, _, err := c.(sqlitedriver.DBStatus).Status(counter, false)
			total += int64(n)
			return err
		}))
	}
	return total
}

func mysqlRows(t testing.TB, db *engine.Database) (total int64) {
	rows, err := db.DB.Query(t.Context(), "SHOW SESSION STATUS LIKE 'Handler_read%'")
	require.NoError(t, err)
	for rows.Next() {
		var n int64
		require.NoError(t, rows.Scan(new(string), &n))
		total += n
	}
	require.NoError(t, rows.Close())
	return total
}
