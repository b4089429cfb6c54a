package app_test

import (
	"context"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

const unavailableMessage = "database unavailable for the migration"

// migrateInBackground returns the app's log, and a function that waits for the result of Migrate.
func migrateInBackground[Q app.Queue](t *testing.T, db app.DB[Q]) (*logLines, func() error) {
	log := new(logLines)
	a := app.New(db, app.Config{Logger: log.logger()})
	ctx := bounded(t)
	result := make(chan error, 1)
	go func() { result <- a.Migrate(ctx) }()
	return log, func() error { return <-result }
}

func TestMigrate_WaitsForTheDatabase(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.Postgres, func(t *testing.T) {
		line := faults.Proxy(t, sqltest.NewDatabase(t, sqltest.Postgres))
		testMigrateWaits(t, line, openPostgresAt(t, line.URL()))
	})
	t.Run(sqltest.MySQL, func(t *testing.T) {
		services.Extended(t)
		line := faults.Proxy(t, sqltest.NewDatabase(t, sqltest.MySQL))
		testMigrateWaits(t, line, openMySQLAt(t, line.URL()))
	})
}

func testMigrateWaits[Q app.Queue](t *testing.T, line *faults.Line, db app.DB[Q]) {
	line.Refuse()
	impatient := app.New(db, app.Config{Logger: sqltest.Quiet})
	impatient.Runtime.StartTimeout = 50 * time.Millisecond
	assert.ErrorContains(t, impatient.Migrate(bounded(t)), "raise Runtime.StartTimeout")
	err := db.Database().Migrate(bounded(t), impatient.Migrations()...)
	require.Error(t, err)
	assert.NotErrorIs(t, err, context.DeadlineExceeded, "the database's own Migrate does not wait")

	log, result := migrateInBackground(t, db)
	log.await(t, unavailableMessage)
	line.Restore()
	require.NoError(t, result())
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs"))
}

func TestMigrate_DoesNotWaitForAWrongSetting(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.Postgres, func(t *testing.T) {
		for _, change := range []func(*url.URL){
			func(u *url.URL) { u.User = url.UserPassword("no_such_user", "wrong") },
			func(u *url.URL) { u.Path = "/no_such_database" },
		} {
			u, err := url.Parse(services.URL(t, services.Postgres))
			require.NoError(t, err)
			change(u)
			testMigrateFails(t, openPostgresAt(t, u.String()))
		}
	})
	t.Run(sqltest.MySQL, func(t *testing.T) {
		_, server, _ := strings.Cut(services.URL(t, services.MySQL), "@")
		testMigrateFails(t, openMySQLAt(t, "no_such_user:wrong@"+server))
		testMigrateFails(t, openMySQLAt(t, "app@tcp(127.0.0.1:99999)/app"))
	})
}

func testMigrateFails[Q app.Queue](t *testing.T, db app.DB[Q]) {
	log, result := migrateInBackground(t, db)
	assert.Error(t, result())
	assert.Empty(t, log.with(unavailableMessage))
}

func TestMigrate_ExplainsAMissingSchema(t *testing.T) {
	t.Parallel()
	c := app.Config{Table: sqlq.Jobs("jobs", ""), Logger: sqltest.Quiet}
	c.Table.Schema = "no_such_schema"
	t.Run(sqltest.SQLite, func(t *testing.T) {
		assert.ErrorContains(t, app.New(openSQLite(t), c).Migrate(bounded(t)), "remove Table.Schema")
	})
	t.Run(sqltest.Postgres, func(t *testing.T) {
		dsn := sqltest.NewDatabase(t, sqltest.Postgres)
		assert.ErrorContains(t, app.New(openPostgresAt(t, dsn), c).Migrate(bounded(t)), "CREATE SCHEMA")
		withMissingPath := app.New(openPostgresAt(t, dsn+"_missing"), app.Config{Logger: sqltest.Quiet})
		assert.ErrorContains(t, withMissingPath.Migrate(bounded(t)), "CREATE SCHEMA")
	})
	t.Run(sqltest.MySQL, func(t *testing.T) {
		db := openMySQLAt(t, sqltest.NewDatabase(t, sqltest.MySQL))
		assert.ErrorContains(t, app.New(db, c).Migrate(bounded(t)), "CREATE DATABASE")
	})
}

func TestMigrate_WarnsOfTablesOutsideTheCurrentSchema(t *testing.T) {
	t.Parallel()
	const warning = "table found outside the current schema"
	server, first, _ := strings.Cut(sqltest.NewDatabase(t, sqltest.Postgres), "search_path=")
	_, staging, _ := strings.Cut(sqltest.NewDatabase(t, sqltest.Postgres), "search_path=")
	warnings := func(path string, c app.Config) []string {
		_, log := migrated(t, openPostgresAt(t, server+"search_path="+url.QueryEscape(path)), c)
		return log.with(warning)
	}
	assert.Empty(t, warnings(first, app.Config{}))
	for _, path := range []string{first + "," + staging, `"$user",` + first, "pg_catalog," + first} {
		assert.Empty(t, warnings(path, app.Config{}), path)
	}

	for _, current := range []string{staging, "no_such_schema"} {
		found := warnings(current+","+first, app.Config{})
		require.Len(t, found, 6, "one for each table")
		assert.Contains(t, found[0], "table=jobs schema="+first+" current_schema="+current)
		assert.Contains(t, found[0], "TablePrefix")
	}

	inSchema := sqlq.Jobs("jobs", "")
	inSchema.Schema = first
	assert.Empty(t, warnings(staging+","+first, app.Config{Table: inSchema}))
	assert.Empty(t, warnings(staging+","+first, app.Config{TablePrefix: "staging_"}))
}

// outdatedTable returns a database whose job table lacks the columns of an app.
func outdatedTable(t *testing.T) (*postgres.DB, *postgres.Queue) {
	db := openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres))
	queue := db.Queue(sqlq.Standard("jobs", "emails"))
	require.NoError(t, queue.CreateTable(t.Context()))
	return db, queue
}

// holdVacuumLock takes the lock that a vacuum holds on the job table.
func holdVacuumLock(t *testing.T, db *postgres.DB) pgx.Tx {
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	_, err = tx.Exec(t.Context(), "LOCK TABLE jobs IN SHARE UPDATE EXCLUSIVE MODE")
	require.NoError(t, err)
	return tx
}

func TestMigrate_WaitsUntilAutovacuumWouldYield(t *testing.T) {
	t.Parallel()
	db, queue := outdatedTable(t)
	vacuum := holdVacuumLock(t, db)
	_, result := migrateInBackground(t, db)
	sqltest.Eventually(t, db.Database(), "ShareUpdateExclusiveLock", `SELECT mode FROM pg_locks
		WHERE relation = 'jobs'::regclass AND waitstart < clock_timestamp() - current_setting('deadlock_timeout')::interval`)
	sqltest.Publish(t, queue, "during the wait")
	require.NoError(t, vacuum.Rollback(t.Context()))
	require.NoError(t, result())
}

func TestMigrate_CancelsAutovacuum(t *testing.T) {
	services.TestAll(t) // the server starts a vacuum about once a minute
	t.Parallel()
	db, _ := outdatedTable(t)
	sqltest.Exec(t, db.Database(), "ALTER TABLE jobs SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1)")
	sqltest.Exec(t, db.Database(), "INSERT INTO jobs (queue, payload) SELECT 'emails', repeat('x', 1000)::bytea FROM generate_series(1, 20000)")
	require.Eventually(t, func() bool {
		const vacuums = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'jobs'::regclass"
		return sqltest.One[int](t, db.Database(), vacuums) > 0
	}, services.Patience(3*time.Minute), 100*time.Millisecond)
	_, result := migrateInBackground(t, db)
	require.NoError(t, result())
}

func TestMigrate_LogsALongWaitForAnotherProcess(t *testing.T) {
	t.Parallel()
	db, _ := outdatedTable(t)
	other, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer other.Rollback(t.Context())
	_, err = other.Exec(t.Context(), "SELECT pg_advisory_xact_lock(hashtextextended(format('settle migrate %s.jobs', current_schema()), 0))")
	require.NoError(t, err)
	log, result := migrateInBackground(t, db)
	assert.Contains(t, log.await(t, "migration is still running"), "table=jobs")
	require.NoError(t, other.Rollback(t.Context()))
	require.NoError(t, result())
}
