package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) { sqltest.Main(m, nil) }

// eachDatabase runs test in parallel on an empty database of each kind.
func eachDatabase(t *testing.T, test func(t *testing.T, db *engine.Database)) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			test(t, open(t, kind))
		})
	}
}

func open(t *testing.T, kind string) *engine.Database {
	t.Helper()
	const poll = 20 * time.Millisecond
	var db interface {
		Database() *engine.Database
		Close() error
	}
	var err error
	switch url := sqltest.NewDatabase(t, kind); kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(url, sqlite.Options{Poll: poll})
	case sqltest.Postgres:
		db, err = postgres.Open(url, postgres.Options{Poll: poll})
	default:
		db, err = mysql.Open(url, mysql.Options{Poll: poll})
	}
	require.NoError(t, err)
	sqltest.FailOnFallback(t, db.Database())
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db.Database()
}
