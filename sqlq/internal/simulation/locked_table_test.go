package simulation

import (
	"context"
	"database/sql"
	"strings"
	"sync"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Without a timeout of the server, settle cancels the shared poll, and then that of each queue. That needs
// the pools of Open, which cannot follow the fake clock on PostgreSQL.
func TestLockedTable_LeavesAnIdleProcessReady(t *testing.T) {
	const pastGrace = 31 * time.Second
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			services.Tiers{sqltest.MySQL: services.TestAll, sqltest.MariaDB: services.TestAll}.Declare(t, kind)
			t.Parallel()
			dsn := sqltest.NewDatabase(t, kind)
			proxy := faults.Proxy(t, dsn)
			db := openWith(t, kind, proxy.URL(), "")
			migrated(t, db)
			a := runIdleApp(t, db)
			await(t, "the start", func() bool { return a.Runtime.Ready() == nil })
			lockJobs(t, kind, dsn)
			sub := a.Runtime.Subscriptions()[0]
			await(t, "a listed problem", func() bool { return isListed(a.Runtime, sub) })
			assert.Never(t, func() bool { return a.Runtime.Ready() != nil }, pastGrace, 100*time.Millisecond)

			proxy.Refuse()
			proxy.Sever()
			await(t, "an unready process", func() bool { return a.Runtime.Ready() != nil })
		})
	}
}

// The servers' timeouts use real time. The test therefore checks that the failure is one that Ready ignores,
// and does not wait for the end of the grace period.
func TestLockedTable_LeavesAProcessReadyAfterAnyTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct{ kind, setting string }{
		{sqltest.Postgres, "statement_timeout=2000"},
		{sqltest.Postgres, "lock_timeout=200"},
		{sqltest.Postgres, "transaction_timeout=3000"}, // it closes the connection
		{sqltest.MySQL, "lock_wait_timeout=1"},
		{sqltest.MySQL, "max_execution_time=2000"},
		{sqltest.MariaDB, "lock_wait_timeout=1"},
		{sqltest.MariaDB, "max_statement_time=2"},
		{sqltest.SQLite, "busy_timeout"},
	} {
		for _, state := range []string{"idle", "resuming"} {
			if c.kind == sqltest.SQLite && state == "idle" { // its lock does not block a poll
				continue
			}
			t.Run(c.kind+"/"+c.setting+"/"+state, func(t *testing.T) {
				t.Parallel()
				dsn := sqltest.NewDatabase(t, c.kind)
				admin := openWith(t, c.kind, dsn, "")
				client := migrated(t, admin)
				if c.kind == sqltest.Postgres {
					name, _, _ := strings.Cut(c.setting, "=")
					if sqltest.One[int](t, admin.Database(), "SELECT count(*) FROM pg_settings WHERE name = $1", name) == 0 {
						t.Skipf("the server has no %s", name)
					}
				}
				var proxy *faults.Line
				address := dsn
				if c.kind != sqltest.SQLite {
					proxy = faults.Proxy(t, dsn)
					address = proxy.URL()
				}
				a := runIdleApp(t, openWith(t, c.kind, address, c.setting))
				sub := a.Runtime.Subscriptions()[0]
				await(t, "the start", func() bool { return a.Runtime.Ready() == nil })
				if state == "resuming" {
					require.NoError(t, sub.Pause(t.Context()))
					_, err := plannedJob.Enqueue(t.Context(), client.EnqueueOnly(queueName), 0)
					require.NoError(t, err)
				}
				unlock := lockJobs(t, c.kind, dsn)
				sub.Resume()

				await(t, "a failure", func() bool { return sub.Status().Err != nil })
				require.True(t, symptom.IsTolerated(sub.Status().Err), "%v", sub.Status().Err)
				await(t, "a listed problem", func() bool { return isListed(a.Runtime, sub) })
				if proxy != nil {
					proxy.Refuse()
					proxy.Sever()
					await(t, "a failure that affects readiness", func() bool { return !symptom.IsTolerated(sub.Status().Err) })
					proxy.Restore()
				}
				unlock()
				await(t, "the recovery", func() bool { return sub.Status().State == settle.StateOpen })
			})
		}
	}
}

// Without a write-ahead log, SQLite's lock also blocks the query that checks whether it is reachable.
func TestLockedTable_LeavesAProcessReadyWithARollbackJournal(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	path := sqltest.NewDatabase(t, sqltest.SQLite)
	pool, err := sql.Open("sqlite", "file:"+path+"?_txlock=immediate&_pragma=busy_timeout(1000)")
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, pool.Close()) })
	pool.SetMaxIdleConns(0) // a new connection must read the schema
	db, err := sqlite.Wrap(pool, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	migrated(t, engineDB{db.Database()})
	a := runIdleApp(t, engineDB{db.Database()})
	await(t, "the start", func() bool { return a.Runtime.Ready() == nil })
	lockJobs(t, sqltest.SQLite, path)
	sub := a.Runtime.Subscriptions()[0]
	await(t, "a listed problem", func() bool { return isListed(a.Runtime, sub) })
	assert.True(t, symptom.IsTolerated(sub.Status().Err), "%v", sub.Status().Err)
}

// migrated returns an app that has created its tables, and does not run.
func migrated(t *testing.T, db engineDB) *testApp {
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	require.NoError(t, a.Migrate(t.Context()))
	return a
}

// runIdleApp runs an app with two queues, which share a poll, until the test ends.
func runIdleApp(t *testing.T, db engineDB) *testApp {
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	a.Runtime.Attention.After = time.Second
	plannedJob.Work(a.Router, func(context.Context, int, *settle.Delivery) error { return nil })
	a.Queue(queueName, 1)
	a.Queue("other", 1)
	var running sync.WaitGroup
	running.Go(func() {
		err := a.Run(t.Context())
		assert.Error(t, t.Context().Err(), "the app stopped by itself: %v", err)
	})
	t.Cleanup(running.Wait)
	return a
}

// openWith opens a database with a further parameter, which may be empty.
func openWith(t *testing.T, kind, dsn, parameter string) engineDB {
	separator := "?"
	if strings.Contains(dsn, "?") {
		separator = "&"
	}
	var db closingDB
	var err error
	switch kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(dsn, sqlite.Options{BusyTimeout: 500 * time.Millisecond})
	case sqltest.Postgres:
		db, err = postgres.Open(dsn+separator+parameter, postgres.Options{})
	default:
		db, err = mysql.Open(dsn+separator+parameter, mysql.Options{})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return engineDB{db.Database()}
}

// lockJobs locks the table from another session, until unlock is called or the test ends.
func lockJobs(t *testing.T, kind, dsn string) (unlock func()) {
	driver, lock := "mysql", "LOCK TABLES jobs WRITE"
	switch kind {
	case sqltest.SQLite:
		driver, lock = "sqlite", "PRAGMA busy_timeout = 60000; BEGIN EXCLUSIVE"
	case sqltest.Postgres:
		driver, lock = "pgx", "BEGIN; LOCK TABLE jobs"
	}
	pool, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	conn, err := pool.Conn(t.Context())
	require.NoError(t, err)
	unlock = sync.OnceFunc(func() {
		assert.NoError(t, conn.Close())
		assert.NoError(t, pool.Close())
	})
	t.Cleanup(unlock)
	_, err = conn.ExecContext(t.Context(), lock)
	require.NoError(t, err)
	return unlock
}

func isListed(rt *settle.Runtime, sub *settle.Subscription) bool {
	for _, s := range rt.Symptoms() {
		if s.Source == sub.Status().Source && s.Err != nil {
			return true
		}
	}
	return false
}

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.Eventually(t, holds, services.Patience(2*time.Minute), 20*time.Millisecond, "waiting for %s", what)
}
