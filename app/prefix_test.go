package app_test

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

func openPostgresAt(t *testing.T, dsn string) *postgres.DB {
	db, err := postgres.Open(dsn, postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func openMySQLAt(t *testing.T, dsn string) *mysql.DB {
	db, err := mysql.Open(dsn, mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func TestTablePrefix_NamesEveryTable(t *testing.T) {
	t.Parallel()
	for want, c := range map[string]app.Config{
		"jobs jobs_batch_parts jobs_batches jobs_steps schedules settle_control":             {},
		"a_jobs a_jobs_batch_parts a_jobs_batches a_jobs_steps a_schedules a_settle_control": {TablePrefix: "a_"},
		"b_limits b_schedules b_tasks b_tasks_batch_parts b_tasks_batches b_tasks_steps": {
			TablePrefix: "b_", Table: sqlq.Jobs("tasks", ""), Control: control.Options{Table: "limits"},
		},
		"c_limits c_schedules c_tasks c_tasks_batch_parts c_tasks_batches c_tasks_steps": {
			TablePrefix: "c_", Table: sqlq.Jobs("c_tasks", ""), Control: control.Options{Table: "c_limits"},
		},
		"settle_jobs settle_jobs_batch_parts settle_jobs_batches settle_jobs_steps settle_schedules settle_settle_control": {TablePrefix: "settle_"},
	} {
		db := openSQLite(t)
		migrated(t, db, c)
		const names = "SELECT group_concat(name, ' ' ORDER BY name) FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
		assert.Equal(t, want, sqltest.One[string](t, db.Database(), names))
	}
}

func TestTablePrefix_RejectsInvalidValues(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	for _, prefix := range []string{"billing.", "a b", "a/", "é", strings.Repeat("a", 41)} {
		a := app.New(db, app.Config{TablePrefix: prefix})
		for _, err := range []error{a.Migrate(t.Context()), a.Run(bounded(t))} {
			var invalid *settle.ConfigError
			require.ErrorAs(t, err, &invalid, prefix)
			assert.Equal(t, "Config.TablePrefix", invalid.Setting)
		}
	}
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM sqlite_master"))
	assert.ErrorContains(t, app.NewWithoutDB(app.Config{TablePrefix: "a_"}).Run(bounded(t)), "Config.TablePrefix")
}

func TestTablePrefix_SeparatesServices(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) { testSeparateServices(t, openSQLite(t)) })
	t.Run(sqltest.Postgres, func(t *testing.T) {
		testSeparateServices(t, openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres)))
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			services.Extended(t)
			testSeparateServices(t, openMySQLAt(t, sqltest.NewDatabase(t, kind)))
		})
	}
}

// testSeparateServices runs two services with the same queue and schedule names, alongside the tables of
// an application. One has the longest valid prefix.
func testSeparateServices[Q app.Queue](t *testing.T, db app.DB[Q]) {
	for _, table := range []string{"jobs", "schedules"} {
		sqltest.Exec(t, db.Database(), "CREATE TABLE "+table+" (id integer PRIMARY KEY, title text)")
		sqltest.Exec(t, db.Database(), "INSERT INTO "+table+" VALUES (1, 'nurse')")
	}
	assert.ErrorContains(t, app.New(db, app.Config{}).Migrate(t.Context()), "TablePrefix")

	serve := func(prefix string) (*app.App[Q], Q) {
		a, _ := migrated(t, db, app.Config{TablePrefix: prefix})
		emails := a.Queue("emails", 1)
		require.NoError(t, a.Scheduler.Add(schedule.Entry{
			Name: "cleanup", When: schedule.Cron("0 0 29 2 *", "UTC"), RunOnStart: true, To: emails,
			Message: greet.Periodic(func(time.Time) string { return prefix }),
		}))
		start(t, a.Run)
		sqltest.Eventually(t, db.Database(), 1, "SELECT count(processed_at) FROM "+prefix+"jobs")
		return a, emails
	}
	billing, billingEmails := serve("billing_")
	shop, shopEmails := serve(strings.Repeat("s", 40))

	require.NoError(t, billing.Control.Pause(t.Context(), control.NameOf(billingEmails)))
	b, err := shop.Batches(shopEmails).Create(t.Context())
	require.NoError(t, err)
	id, err := greet.Enqueue(t.Context(), b, "ann")
	require.NoError(t, err)
	_, err = job.Wait[struct{}](bounded(t), shopEmails, id)
	require.NoError(t, err)

	assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM billing_jobs"))
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM billing_jobs_batches"))
	for _, table := range []string{"jobs", "schedules"} {
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM "+table))
	}
}

// The manual's steps for adding a prefix to a running service.
func TestTablePrefix_AdoptsRenamedTables(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) { testRenamedTables(t, openSQLite(t)) })
	t.Run(sqltest.Postgres, func(t *testing.T) {
		testRenamedTables(t, openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres)))
	})
	t.Run(sqltest.MySQL, func(t *testing.T) {
		services.Extended(t)
		testRenamedTables(t, openMySQLAt(t, sqltest.NewDatabase(t, sqltest.MySQL)))
	})
}

func testRenamedTables[Q app.Queue](t *testing.T, db app.DB[Q]) {
	before, _ := migrated(t, db, app.Config{})
	id, err := greet.Enqueue(t.Context(), before.EnqueueOnly("emails"), "ann")
	require.NoError(t, err)
	for _, table := range []string{"jobs", "jobs_steps", "jobs_batches", "jobs_batch_parts", "schedules", "settle_control"} {
		sqltest.Exec(t, db.Database(), "ALTER TABLE "+table+" RENAME TO billing_"+table)
	}
	after, log := migrated(t, db, app.Config{TablePrefix: "billing_"})
	assert.Empty(t, log.with("migrating a table"))
	emails := after.Queue("emails", 1)
	start(t, after.Run)
	_, err = job.Wait[struct{}](bounded(t), emails, id)
	require.NoError(t, err)
}

func TestTablePrefix_MigratesFromTenProcesses(t *testing.T) {
	t.Parallel()
	dsn := sqltest.NewDatabase(t, sqltest.Postgres)
	var processes sync.WaitGroup
	for i := range 10 {
		a := app.New(openPostgresAt(t, dsn), app.Config{TablePrefix: []string{"billing_", "shop_"}[i%2], Logger: sqltest.Quiet})
		processes.Go(func() { assert.NoError(t, a.Migrate(bounded(t))) })
	}
	processes.Wait()
	const tables = "SELECT count(*) FROM pg_tables WHERE schemaname = current_schema()"
	assert.Equal(t, 12, sqltest.One[int](t, openPostgresAt(t, dsn).Database(), tables))
}
