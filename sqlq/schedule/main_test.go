package schedule

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestMain(m *testing.M) {
	sqltest.Main(m, map[string]func([]string) error{storeVictimRole: serveUntilKilled})
}

// eachDatabase runs a test on a fresh database of each kind. The test may call open several times.
func eachDatabase(t *testing.T, test func(t *testing.T, open func() DB)) {
	eachDatabaseIn(t, sqltest.LongOnMariaDB, test)
}

// eachDatabaseIn is like eachDatabase, with other tiers for the databases.
func eachDatabaseIn(t *testing.T, tiers services.Tiers, test func(t *testing.T, open func() DB)) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel() // most of a test is waiting
			url := sqltest.NewDatabase(t, kind)
			test(t, func() DB { return open(t, kind, url) })
		})
	}
}

func open(t testing.TB, kind, url string) DB {
	t.Helper()
	var db interface {
		DB
		Close() error
	}
	var err error
	switch kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(url, sqlite.Options{})
	case sqltest.Postgres:
		db, err = postgres.Open(url, postgres.Options{})
	default:
		db, err = mysql.Open(url, mysql.Options{})
	}
	require.NoError(t, err)
	sqltest.FailOnFallback(t, db.Database())
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// openFile opens a fresh SQLite database, for tests that do not depend on the dialect.
func openFile(t testing.TB) DB {
	t.Helper()
	return open(t, sqltest.SQLite, sqltest.NewDatabase(t, sqltest.SQLite))
}
