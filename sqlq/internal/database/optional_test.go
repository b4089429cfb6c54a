package database_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This package detects its optional interfaces at run time. They are unexported, as are the types that
// implement them, so no package can assert them at compile time. Without these tests, a changed signature
// would silently turn a feature off, such as reads from the primary.

func TestOptionalInterfaces_PostgreSQL(t *testing.T) {
	db, err := postgres.Open("postgres://127.0.0.1:1/unused", postgres.Options{}) // does not connect
	require.NoError(t, err)
	require.NoError(t, db.Close())
	assert.Implements(t, (*database.Replicator)(nil), db.Database().Dialect)
	assert.Implements(t, (*database.PoolChecker)(nil), db.Database().Dialect)
	assert.Implements(t, (*database.Overflower)(nil), db.Database().DB)
}

func TestOptionalInterfaces_MySQLAndMariaDB(t *testing.T) {
	db, err := mysql.Open("tcp(127.0.0.1:1)/unused", mysql.Options{}) // does not connect
	require.NoError(t, err)
	require.NoError(t, db.Close())
	assert.Implements(t, (*database.Replicator)(nil), db.Database().Dialect)
	assert.Implements(t, (*database.PrimaryAsker)(nil), db.Database().Dialect)
	assert.Implements(t, (*database.PoolChecker)(nil), db.Database().Dialect)
}

func TestOptionalInterfaces_SQLite(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "jobs.db"), sqlite.Options{})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	assert.Implements(t, (*database.PoolChecker)(nil), db.Database().Dialect)
	assert.Implements(t, (*database.DDLPooler)(nil), db.Database().Durable)
}
